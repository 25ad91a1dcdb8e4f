package healthy

import (
	"flag"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

// root is the module's directory, seen from this package's.
const root = "../.."

var mutate = flag.Bool("mutate", false, "run the broken variants of the tests named *Mutants")

func TestMain(m *testing.M) {
	natstest.RaiseParallelism()
	testenv.Main(m)
}
