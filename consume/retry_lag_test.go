package consume

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Two messages of one partition are asked for, and the member's watch shows a former request for the first. Each has one attempt.
func TestTwoRetriesWhileTheWatchLags(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := newBench(t, s)
		var calls [3]atomic.Int32
		w := b.handledBefore(func(_ context.Context, m *Message) error {
			calls[m.Sequence].Add(1)
			time.Sleep(time.Second)
			return nil
		})
		other := "a"
		for partOf(other, len(w.lanes.all)) != partOf("ada", len(w.lanes.all)) {
			other = nuid.Next()
		}
		b.send(other)
		time.Sleep(3 * time.Second)
		go b.retry(w, 1)
		time.Sleep(time.Millisecond)
		b.retry(w, 2)
		w.mu.Lock()
		w.requests[0].ID = "former"
		w.mu.Unlock()
		time.Sleep(5 * time.Second)
		if w.stop(); calls[1].Load() != 1 || calls[2].Load() != 2 {
			t.Errorf("message 1 had %d further attempts, message 2 had %d, want 1 each", calls[1].Load(), calls[2].Load()-1)
		}
	})
}
