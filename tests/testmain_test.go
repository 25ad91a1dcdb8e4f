// Package tests is what no single package can test: loads, server clusters and real processes.
// Most of it runs in real time, against real servers, on the loopback interface, so the scripts run
// nothing beside it. README.md lists the suites below it, and docs/internals/testing.md says how to
// run the tests that take long.
package tests

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

// root is the module's directory, seen from this package's.
const root = ".."

// read returns a file of the module, and run the output of a command in the module's directory.
var read, run = checkout.Read, checkout.Run

var mutate = flag.Bool("mutate", false, "run the broken variants of the tests named *Mutants")

// programDir has the programs that this run has built.
var programDir string

func TestMain(m *testing.M) {
	natstest.RaiseParallelism()
	testenv.Main(m)
	if programDir != "" {
		os.RemoveAll(programDir) // the system clears what is left
	}
}

// buildProgram builds fabric-node. With the compiler's cache, that is mostly linking.
var buildProgram = sync.OnceValue(func() error {
	programDir = must(os.MkdirTemp("", "fabric-node-"))
	cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", programDir, "./cmd/fabric-node")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
})

// fabricNode returns the path of the program, which is built once for all tests.
func fabricNode(t *testing.T) string {
	t.Helper()
	natstest.GoCommand(t)
	natstest.Check(t, buildProgram())
	return must(exec.LookPath(filepath.Join(programDir, "fabric-node"))) // Windows adds .exe
}

// must is for a step within an expression that fails only if the test or the machine is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errorOf[T any](_ T, err error) error { return err }
