package mail

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wake"
)

// A sendWindow bounds the bytes of large records that are on their way to the server. The connection also carries the
// renewals of the lease, and they wait behind these bytes. So the window has as many bytes as the connection has
// lately carried in Home.Backlog. One record may always be on its way.
type sendWindow struct {
	enterSem chan struct{} // capacity 1: the record that has put a token in is the next to enter
	freed    wake.Signal   // a record has left

	mu      sync.Mutex // guards the fields below
	bytes   int
	limit   int
	arrived time.Time // when the last record reached the server
}

// minWindow is the size of a window before anything was measured, and its least size.
const minWindow = 256 << 10

// slowestRate is how many bytes a second a connection must carry if callers have no deadline.
const slowestRate = 32 << 10

// timeoutFor returns how long a caller without a deadline waits for a record of that size.
func (s *Sender) timeoutFor(size int) time.Duration {
	return s.Timeout + time.Duration(size/slowestRate)*time.Second
}

// enterWindow waits until the window has room for a record. The caller must call leave when the record has reached the server,
// or when it no longer waits for that. If ctx has no deadline, enter waits for as long as other records arrive.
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

// leaveWindow takes a record out of the window. If it has arrived, the connection has carried so many bytes in that time.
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
