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
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// newTestPool returns a pool whose share is what the pointer holds. Its workers ignore TERM. Each writes the
// file INDEX in dir, to show that it runs.
func newTestPool(t *testing.T, dir string, grace time.Duration) (*pool, *atomic.Pointer[balance.Share]) {
	var share atomic.Pointer[balance.Share]
	p := &pool{
		app:   &cli.App{Stdout: io.Discard, Stderr: io.Discard, AsyncStderr: io.Discard, Log: slog.New(slog.DiscardHandler)},
		flags: &Flags{onChange: ChangeRestart, restartPolicy: policyAlways, grace: grace},
		argv:  []string{"sh", "-c", `trap "" TERM; : >"` + dir + `/$FABRIC_WORKER_INDEX"; exec sleep 1000`},
		env:   os.Environ(), signalCtx: t.Context(), baseCtx: context.WithoutCancel(t.Context()), joined: make(chan struct{}),
		result: make(chan error, 1),
	}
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

// A loss stops all workers within one grace, even while a callback still waits for an earlier stop. Workers
// that this callback hires afterwards do not start.
func TestLossDoesNotWaitForEarlierStops(t *testing.T) {
	natstest.Slow(t)
	const grace = 4 * time.Second
	dir := t.TempDir()
	p, share := newTestPool(t, dir, grace)
	none := &balance.Share{First: -1, Total: 3}
	two := &balance.Share{First: 0, Workers: 2, Total: 3}
	later := &balance.Share{First: 1, Workers: 2, Total: 3}
	share.Store(two)
	p.applyShare(*two)
	started(t, dir, "0", "1")

	share.Store(later)
	done := make(chan time.Time, 1)
	go func() {
		p.revoke(t.Context(), []int{0})
		p.applyShare(*later)
		p.applyShare(*none)
		done <- time.Now()
	}()
	time.Sleep(grace / 10) // until the first stop has started
	lost := time.Now()
	share.Store(none)
	p.cancelWorkersIfLost()
	if took := (<-done).Sub(lost); took > grace*3/2 { // one stop after the other takes almost 2*grace
		t.Errorf("the workers were stopped %v after the loss, want %v", took, grace)
	}
	if cmdtest.Exists(filepath.Join(dir, "2")) {
		t.Error("a worker was started after the loss")
	}
}
