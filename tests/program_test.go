package tests

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// programDir has the programs that this run has built.
var programDir string

func TestMain(m *testing.M) {
	natstest.Patient()
	m.Run()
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
	natstest.Check(t, buildProgram())
	return must(exec.LookPath(filepath.Join(programDir, "fabric-node"))) // Windows adds .exe
}
