package storage

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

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
