package contract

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

// must is for a step within an expression that fails only if the test or the machine is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errorOf[T any](_ T, err error) error { return err }
