package random

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Each seed runs in a child process, because a panic on a goroutine of the library ends the
// process. The child logs to a file, from which the parent reports.

const (
	// seedVariable and plantVariable are the environment variables that tell a child what to run.
	seedVariable  = "RANDOM_TEST_SEED"
	plantVariable = "RANDOM_TEST_PLANT"

	// childTimeout ends a seed whose fake time stands still. A seed normally takes under a second.
	childTimeout = 3 * time.Minute
)

// mutexWaitsAreIdle reports whether this program was built with idle_mutex_test.go.
var mutexWaitsAreIdle bool

// childProgram returns a build of this test with idle_mutex_test.go, which every seed needs.
func childProgram(t *testing.T) string {
	if mutexWaitsAreIdle {
		return natstest.Must(os.Executable())(t)
	}

	program := filepath.Join(t.TempDir(), "random.exe")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-o", program, "-vet=off",
		fmt.Sprint("-race=", natstest.Race), "-tags=idlemutex", "-ldflags=-checklinkname=0 -w")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", build, err, out)
	}
	return program
}

// A childResult is the outcome of one seed.
type childResult struct {
	seed          uint64
	err           error
	log           []byte
	processorTime time.Duration
}

// runChild runs one seed, with the planted bug of that name unless plant is empty.
func runChild(t *testing.T, program string, seed uint64, plant string) childResult {
	dir := natstest.Must(os.MkdirTemp(memoryDir(), "random"))(t)
	defer os.RemoveAll(dir)
	log := natstest.Must(os.CreateTemp(dir, "log"))(t)
	defer log.Close()

	// The child's own timeout prints its goroutines. This one is in case it cannot do even that.
	ctx, cancel := context.WithTimeout(t.Context(), 2*childTimeout)
	defer cancel()
	child := exec.CommandContext(ctx, program, "-test.run=^TestRandom$", "-test.timeout="+childTimeout.String())
	child.Stdout = log
	child.Stderr = log

	// A seed is short, so it collects garbage only at a limit. A second processor would mostly spin,
	// but the environment may ask for it.
	child.Env = append([]string{"GOMAXPROCS=1"}, os.Environ()...)
	child.Env = append(child.Env, "GOGC=off", "GOMEMLIMIT=256MiB", "GORACE=halt_on_error=1 atexit_sleep_ms=0",
		"TMPDIR="+dir, fmt.Sprint(seedVariable, "=", seed), plantVariable+"="+plant)
	natstest.Check(t, child.Start())

	result := childResult{seed: seed, err: child.Wait()}
	result.processorTime = child.ProcessState.UserTime() + child.ProcessState.SystemTime()
	result.log = natstest.Must(os.ReadFile(log.Name()))(t)
	return result
}

// memoryDir returns a directory that is in memory, so that the server's store costs no disk I/O. If
// there is none, it returns "", which stands for the usual temporary directory.
func memoryDir() string {
	const dir = "/dev/shm"
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		return dir
	}
	return ""
}
