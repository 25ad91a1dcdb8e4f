package kv

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// readAtOnce makes n reads through w over a link that needs perReply for each reply, one after the
// other. It returns the longest time that a request was in flight, and the time of all.
func readAtOnce(ctx context.Context, w *readWindow, n int, roundTrip, perReply time.Duration) (slowest, total time.Duration) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	began := time.Now()
	linkFreeAt := began
	for range n {
		wg.Go(func() {
			_ = w.do(ctx, func() error {
				mu.Lock()
				queued := max(time.Until(linkFreeAt), 0) + perReply
				linkFreeAt = time.Now().Add(queued)
				slowest = max(slowest, queued+roundTrip)
				mu.Unlock()
				time.Sleep(queued + roundTrip)
				return nil
			})
		})
	}
	wg.Wait()
	return slowest, time.Since(began)
}

func TestReadWindowFollowsTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w readWindow
		if _, total := readAtOnce(t.Context(), &w, 900, 100*time.Millisecond, 0); total > 600*time.Millisecond {
			t.Errorf("900 reads over a distant link took %v, want at most six round trips", total)
		}

		// The window must not keep its size for a link that has become slow meanwhile.
		time.Sleep(2 * readWindowTTL)
		if slowest, _ := readAtOnce(t.Context(), &w, 900, time.Millisecond, 4*time.Millisecond); slowest > minRequestTimeout*3/4 {
			t.Errorf("a request over a slow link took %v, want well below its timeout", slowest)
		}
	})
}

func TestCanceledReadsLeaveTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w readWindow
		var wg sync.WaitGroup
		wg.Go(func() { readAtOnce(t.Context(), &w, minReadWindow, time.Second, 0) })
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if err := w.do(ctx, func() error { return nil }); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a read behind a full window: got %v, want the end of its context", err)
		}
		wg.Wait()
		if w.inFlight != 0 || w.waiting.Len() != 0 {
			t.Errorf("%d reads are in flight and %d wait, want none", w.inFlight, w.waiting.Len())
		}
	})
}
