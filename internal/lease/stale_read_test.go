package lease_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A deposed server can keep reporting a record as absent, while the current one refuses every write that relies
// on that. The writer must back off, and must succeed once the reads are current again.

// whileReadsAreStale calls begin, reports every record as absent for a second, and checks the number of reads.
func whileReadsAreStale(t *testing.T, s *natstest.Server, begin func()) {
	t.Helper()
	const tooMany = 100
	var reads atomic.Int64
	stop := s.Intercept("$JS.API.STREAM.MSG.GET.>", func([]byte) []byte {
		if reads.Add(1) > tooMany {
			return nil // fake time would never pass in a busy loop
		}
		return []byte(`{"error":{"code":404,"err_code":10037}}`)
	})
	begin()
	time.Sleep(time.Second)
	stop()
	if n := reads.Load(); n == 0 || n > tooMany {
		t.Errorf("%d stale reads in a second, want 1 to %d", n, tooMany)
	}
}

func TestCandidateBacksOffWhileReadsAreStale(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		release(t, acquire(t, a, "c.e.x", 0))
		won := make(chan *lease.Grant, 1)
		whileReadsAreStale(t, s, func() { acquireInBackground(t, b, 0, won) })
		release(t, <-won)
		leave(t, a, b)
	})
}

func TestStartBacksOffWhileReadsAreStale(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		leave(t, start(t, s, "a"))
		link, nc := connect(t, s)
		b, p := opened(t, nc), &proc{nil, link, nc}
		started := make(chan error, 1)
		whileReadsAreStale(t, s, func() {
			go func() {
				var err error
				p.Session, err = lease.Start(within(t, time.Minute), b, config(t, "a"))
				started <- err
			}()
		})
		natstest.Check(t, <-started)
		leave(t, p)
	})
}
