package fabric_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Large messages cross a link of 4 Mbit/s once each, also if that takes longer than callers without a deadline wait for
// a silent server. Their sender keeps its lease.
func TestMailOnNarrowLink(t *testing.T) {
	const count, size, rate = 10, 900_000, 500_000
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		link.Rate(rate)
		a := join(t, s, "a", func(c *fabric.Config) { c.NATS = link.Options() })
		mustPost(t, a, "nobody", "makes the stream")
		before, _ := inside.Host(a).Session.State()
		began := time.Now()
		var wg sync.WaitGroup
		for i := range count {
			ctx := []context.Context{t.Context(), within(t, time.Minute)}[i%2]
			wg.Go(func() {
				if err := post(ctx, a, "b", string(make([]byte, size))); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if took, once := time.Since(began), count*size*time.Second/rate; took > once+time.Second {
			t.Errorf("it took %v, want little more than %v", took, once)
		}
		if n := waiting(t, a, "b"); n != count {
			t.Errorf("%d messages are stored, want %d", n, count)
		}
		if before.Hold.Left() <= 0 {
			t.Error("the sender has lost its lease")
		}
	})
}

// A mailbox behind such a link gets each message once, and its process keeps its lease. That holds for the messages that
// it takes over from the process before, too.
func TestMailboxOnNarrowLink(t *testing.T) {
	const count, size, rate = 10, 900_000, 500_000
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, first := join(t, s, "a"), join(t, s, "b", mailbox)
		mustPost(t, a, "b", string(make([]byte, size)))
		next(t, first)
		leave(t, first)
		for range count - 1 {
			mustPost(t, a, "b", string(make([]byte, size)))
		}
		time.Sleep(time.Second)
		link := s.Link()
		link.Rate(rate)
		b := join(t, s, "b", mailbox, func(c *fabric.Config) { c.NATS = link.Options() })
		before, _ := inside.Host(b).Session.State()
		began := time.Now()
		for i := range count {
			m := next(t, b)
			if m.Attempt() > 1 && i > 0 || m.Attempt() > 2 {
				t.Errorf("message %d has attempt %d", i, m.Attempt())
			}
			done(t, m, nil)
		}
		if took, once := time.Since(began), count*size*time.Second/rate; took > once+time.Second {
			t.Errorf("it took %v, want little more than %v", took, once)
		}
		quiet(t, b, 10*time.Second)
		if before.Hold.Left() <= 0 || b.Stats().Repeated > 0 {
			t.Errorf("the lease has %v left, and %d messages came twice", before.Hold.Left(), b.Stats().Repeated)
		}
	})
}
