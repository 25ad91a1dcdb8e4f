package pipe

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestQueueKeepsItsOrder(t *testing.T) {
	var queues serialQueues
	var got, want []int
	for i := range 2000 {
		want = append(want, i)
		queues.run("q", func() { got = append(got, i) })
	}
	queues.close()

	if !slices.Equal(got, want) {
		t.Errorf("got the order %v, want 0 to %d", got, len(want)-1)
	}
	if queues.run("q", func() {}) || queues.startInTurn("q", func() {}) {
		t.Error("a function was accepted after close")
	}
}

// A request waits for earlier sends, does not delay later ones, and may be the program's last line.
func TestStartInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queues serialQueues
		var requestAt, laterAt time.Duration
		began := time.Now()

		queues.run("q", func() { time.Sleep(time.Second) })
		queues.startInTurn("q", func() {
			requestAt = time.Since(began)
			time.Sleep(time.Minute)
		})
		queues.run("q", func() { laterAt = time.Since(began) })
		queues.close()

		if requestAt != time.Second {
			t.Errorf("the request began after %v, want 1s", requestAt)
		}
		if laterAt != time.Second {
			t.Errorf("the later function began after %v, want 1s", laterAt)
		}
		if got, want := time.Since(began), time.Second+time.Minute; got != want {
			t.Errorf("close returned after %v, want %v", got, want)
		}
	})
}

func TestAwaitIgnoresLaterFunctions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queues serialQueues
		defer queues.close()
		began := time.Now()

		queues.run("q", func() {
			time.Sleep(time.Second)
			queues.run("q", func() { time.Sleep(time.Minute) })
		})
		queues.await(context.Background(), "q")

		if got := time.Since(began); got != time.Second {
			t.Errorf("await returned after %v, want 1s", got)
		}
	})
}

// synctest fails the test if a worker is left after close.
func TestUnorderedFunctionsNeverWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queues serialQueues
		defer queues.close()

		for round := range 2 { // the second round finds idle workers
			const want = 2 * maxIdleWorkers
			var finished atomic.Int64
			for range want {
				queues.run("", func() {
					time.Sleep(time.Second)
					finished.Add(1)
				})
			}
			time.Sleep(time.Second)
			synctest.Wait()

			if got := finished.Load(); got != want {
				t.Errorf("round %d: %d functions have finished, want %d", round, got, want)
			}
			if got := len(queues.workers.idle); got != maxIdleWorkers {
				t.Errorf("round %d: %d workers are idle, want %d", round, got, maxIdleWorkers)
			}
		}
	})
}
