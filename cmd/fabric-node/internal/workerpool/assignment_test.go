//go:build unix

package workerpool

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// newTestPool returns a pool whose share is what the pointer holds. Its workers ignore TERM. Each writes the
// file INDEX in dir, to show that it runs.
func newTestPool(t *testing.T, dir string, grace process.Grace) (*pool, *atomic.Pointer[balance.Share]) {
	var share atomic.Pointer[balance.Share]
	p := &pool{
		app:   &cli.App{Stdout: io.Discard, Stderr: io.Discard, AsyncStderr: io.Discard, Log: slog.New(slog.DiscardHandler)},
		flags: &Flags{onChange: ChangeRestart, restartPolicy: policyAlways, grace: grace},
		argv:  []string{"sh", "-c", `trap "" TERM; : >"` + dir + `/$FABRIC_WORKER_INDEX"; exec sleep 1000`},
		env:   os.Environ(), signalCtx: t.Context(), workersCtx: t.Context(), joined: make(chan struct{}),
		result: make(chan error, 1), trackFailures: func() *lease.FailureTracker { return new(lease.Session).TrackFailures("g") },
		requested: 1, runCommand: process.Run,
	}
	p.recordHeld(t.Context(), nil)
	p.attachGroup(func() balance.Share { return *share.Load() }, func(int) (uint64, error) { return 0, balance.ErrNotStrict })
	t.Cleanup(func() { p.stopWorkers(func(*worker) bool { return true }) })
	return p, &share
}

// started waits until a worker for each index has said that it runs.
func started(t *testing.T, dir string, indices ...string) {
	t.Helper()
	for _, index := range indices {
		natstest.Eventually(t, "a worker for index "+index, func() bool { return cmdtest.Exists(filepath.Join(dir, index)) })
	}
}

// A loss stops all workers, even while a callback still waits for one of them to finish. Workers that this
// callback creates afterwards do not start.
func TestLossDoesNotWaitForEarlierStops(t *testing.T) {
	dir := t.TempDir()
	p, share := newTestPool(t, dir, process.Grace{Finish: time.Hour})
	held, lose := context.WithCancel(t.Context())
	defer lose()
	p.recordHeld(held, nil)
	two := &balance.Share{First: 0, Workers: 2, Total: 3}
	later := &balance.Share{First: 1, Workers: 2, Total: 3}
	share.Store(two)
	p.applyShare(*two)
	started(t, dir, "0", "1")

	share.Store(later)
	done := natstest.Go(func() bool { p.applyShare(*later); return true })
	time.Sleep(200 * time.Millisecond) // until the first stop has started
	lose()
	natstest.Await(t, "the end of the callback", done)
	natstest.Eventually(t, "the end of the other worker", func() bool { return p.workers[1].changed.Load() == nil })
	if cmdtest.Exists(filepath.Join(dir, "2")) {
		t.Error("a worker was started after the loss")
	}
}

// A supervisor signals every process, and the worker exits before the pool has asked it to.
func TestZeroAtASignalDoesNotFinishABatch(t *testing.T) {
	dir := t.TempDir()
	p, share := newTestPool(t, dir, process.Grace{Finish: time.Hour})
	signalCtx, signal := context.WithCancel(t.Context())
	defer signal()
	p.signalCtx = signalCtx
	p.flags.restartPolicy = policyOnFailure
	p.argv = []string{"sh", "-c", `: >"$1/0"; until [ -e "$1/exit" ]; do sleep 0.01; done`, "sh", dir}
	whole := &balance.Share{First: 0, Workers: 1, Total: 1}
	share.Store(whole)
	p.applyShare(*whole)
	started(t, dir, "0")

	signal()
	natstest.Check(t, os.WriteFile(filepath.Join(dir, "exit"), nil, 0o600))
	w := p.workers[0]
	natstest.Eventually(t, "the end of the worker", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.running == 0
	})

	if w.finished {
		t.Error("the worker counts as finished, want it stopped")
	}
}
