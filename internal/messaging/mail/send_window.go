package mail

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// A sendWindow limits the bytes of large records in transit to the server, because lease renewals on the
// same connection queue behind them. The limit is what the connection has recently carried in
// Env.MaxQueueDelay. One record is always allowed.
type sendWindow struct {
	enterSem chan struct{} // capacity 1: held by the record that enters next
	freed    wake.Signal   // set when a record has left the window

	mu      sync.Mutex // guards the fields below
	bytes   int
	limit   int
	arrived time.Time // when the last record reached the server
}

// minWindow is the initial and minimum size of the window.
const minWindow = 256 << 10

// slowestRate is the rate, in bytes per second, that default timeouts assume.
const slowestRate = 32 << 10

// timeoutFor returns the default timeout for a record of that size.
func (s *Sender) timeoutFor(size int) time.Duration {
	return s.Timeout + time.Duration(size/slowestRate)*time.Second
}

// enterWindow waits until a record fits into the window. The caller must call leave when the record has
// reached the server, or when it stops waiting for that. If ctx has no deadline, enterWindow waits as long
// as other records make progress.
func (s *Sender) enterWindow(ctx context.Context, size int) (leave func(arrived bool), err error) {
	if size <= maxBatchedSize {
		return func(bool) {}, nil
	}
	w, began := &s.window, time.Now()
	select {
	case w.enterSem <- struct{}{}:
		defer func() { <-w.enterSem }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	for {
		w.mu.Lock()
		ahead, idle := w.bytes, min(time.Since(w.arrived), time.Since(began))
		fits := ahead == 0 || ahead+size <= max(w.limit, minWindow)
		if fits {
			w.bytes += size
		}
		w.mu.Unlock()
		if fits {
			entered := time.Now()
			return func(arrived bool) { s.leaveWindow(size, ahead+size, time.Since(entered), arrived) }, nil
		}
		var late <-chan time.Time
		if _, bounded := ctx.Deadline(); !bounded {
			late = time.After(s.timeoutFor(ahead) - idle)
		}
		select {
		case <-w.freed:
		case <-late:
			return nil, context.DeadlineExceeded
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-s.ctx.Done():
			return nil, errdefs.ErrClosed
		}
	}
}

// leaveWindow removes a record from the window. If the record has arrived, it adapts the limit to the rate
// of carried bytes in took.
func (s *Sender) leaveWindow(size, carried int, took time.Duration, arrived bool) {
	w := &s.window
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bytes -= size
	if arrived {
		w.arrived = time.Now()
		w.limit = int(min(float64(carried)*float64(s.MaxQueueDelay)/float64(max(took, 1)), 1<<30))
	}
	w.freed.Set()
}
