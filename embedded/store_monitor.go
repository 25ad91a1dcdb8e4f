package embedded

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// storeCheckInterval is how often a server checks that its store is still in place. It is short,
// because the writes between a move and the next check can be lost.
const storeCheckInterval = 100 * time.Millisecond

// A storeMonitor detects that a store was moved, deleted or replaced while its server runs.
// nats-server opens files by name, and creates the directories that are missing. So it would keep
// acknowledging writes that the next start does not find.
//
// A nil storeMonitor belongs to a server without streams, and never finds anything.
type storeMonitor struct {
	storeDir string
	// streams is the store's jetstreamDir. It stays open, so that no new directory gets its inode.
	streams *os.File
	// isLost stays true if the store comes back, because it may lack some writes.
	isLost atomic.Bool

	stop context.CancelFunc // nil until start
	wg   sync.WaitGroup
}

// newStoreMonitor records which directory has the streams of the store, and creates it if needed.
// The caller must close the result.
func newStoreMonitor(storeDir string) (*storeMonitor, error) {
	path := filepath.Join(storeDir, jetstreamDir)
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStore, err)
	}
	streams, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStore, err)
	}
	return &storeMonitor{storeDir: storeDir, streams: streams}, nil
}

// start checks the store in the background, and calls stopServer once if it is lost. stopServer
// must not wait for close.
func (m *storeMonitor) start(ctx context.Context, log *slog.Logger, stopServer func()) {
	if m == nil {
		return
	}

	ctx, m.stop = context.WithCancel(context.WithoutCancel(ctx))
	m.wg.Go(func() {
		for pause.For(ctx, storeCheckInterval) == nil {
			if err := m.check(); err != nil {
				stopServer()
				log.Error("stopping the server, because it would lose new data", "err", err)
				return
			}
		}
	})
}

// check looks at the store now, and then returns err.
func (m *storeMonitor) check() error {
	if m != nil && m.pathLeadsElsewhere() {
		m.isLost.Store(true)
	}
	return m.err()
}

// pathLeadsElsewhere reports whether the path of the streams names another directory, or none.
// Other errors do not count: they may pass, and nats-server reports them if they affect a write.
func (m *storeMonitor) pathLeadsElsewhere() bool {
	found, err := os.Stat(m.streams.Name())
	if err != nil {
		return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
	}
	opened, err := m.streams.Stat()
	return err == nil && !os.SameFile(found, opened)
}

// err returns an error if any check has found the store lost.
func (m *storeMonitor) err() error {
	if m == nil || !m.isLost.Load() {
		return nil
	}
	return fmt.Errorf("%w: %s was moved or deleted while the server ran, so the last writes may be missing; "+
		"start the server with the store's new path as StoreDir (--store), or restore a backup", ErrStore, m.storeDir)
}

// close stops the monitor and waits for its goroutine. It returns the result of a last check.
func (m *storeMonitor) close() error {
	if m == nil {
		return nil
	}

	if m.stop != nil {
		m.stop()
		m.wg.Wait()
	}
	return errors.Join(m.check(), m.streams.Close())
}
