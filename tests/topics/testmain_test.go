package topics

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }
