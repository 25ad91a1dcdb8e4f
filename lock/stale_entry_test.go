package lock_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// After a crash, the server brings back the record that an expired one had replaced.
func TestReleasedLocksStayFreeAfterAServerCrash(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, gone := join(t, s, "a", mutex), join(t, s, "b", mutex), join(t, s, "gone", mutex)
		for i := range 5 {
			release(t, a.acquire(t, fmt.Sprint("order/", i)))
		}
		release(t, gone.acquire(t, "left"))
		natstest.Check(t, gone.node.Leave(t.Context()))
		time.Sleep(15 * time.Second) // the first sweep is over
		s.RestartAsAfterCrash()
		time.Sleep(time.Second)
		nc := s.Connect()
		if back := stored(t, nc, stream, allLocks); len(back) == 0 {
			t.Skip("this server brings no records back")
		}
		b.wantFree(t, "order/0")
		a.wantFree(t, "order/1")
		b.wantFree(t, "left")
		release(t, natstest.Must(b.Acquire(natstest.Within(t, 100*time.Millisecond), "order/2"))(t))
		time.Sleep(ttl)
		if got := natstest.Must(lock.List(t.Context(), b.node, 5))(t); got.Held > 0 {
			t.Errorf("List = %+v, want no holders", got)
		}
	})
}

// TryAcquire asks the holder of an old record whether it still holds the lock. It must not wait long for the reply.
func TestTryAcquireGivesUpOnAHolderThatDoesNotReply(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		held := a.acquire(t, "x")
		for _, limit := range []time.Duration{time.Millisecond, 300 * time.Millisecond} {
			time.Sleep(2 * time.Second)
			if limit > time.Millisecond {
				a.link.Cut()
			}
			began := time.Now()
			b.wantTaken(t, "x")
			if took := time.Since(began); took > limit || !held.Valid() {
				t.Errorf("TryAcquire took %v, want at most %v; holder valid: %t", took, limit, held.Valid())
			}
		}
	})
}
