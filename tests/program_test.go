package tests

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// program is the fabric-node binary, built once per run.
var program struct {
	once sync.Once
	path string
	err  error
}

// fabricNode returns the path of the program. The compiler's cache makes the build
// one of linking only, mostly.
func fabricNode(t *testing.T) string {
	t.Helper()
	program.once.Do(func() {
		dir, err := os.MkdirTemp("", "fabric-node-")
		if err != nil {
			program.err = err
			return
		}
		program.path = filepath.Join(dir, "fabric-node")
		if runtime.GOOS == "windows" {
			program.path += ".exe"
		}
		cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", program.path, "./cmd/fabric-node")
		cmd.Dir = root
		if out, err := cmd.CombinedOutput(); err != nil {
			program.err = fmt.Errorf("%w\n%s", err, out)
		}
	})
	if program.err != nil {
		t.Fatal(program.err)
	}
	return program.path
}

func TestMain(m *testing.M) {
	if played, err := play(); played {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	natstest.Patient()
	code := m.Run()
	if program.path != "" {
		if err := os.RemoveAll(filepath.Dir(program.path)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = max(code, 1)
		}
	}
	os.Exit(code)
}
