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
		a := join(t, s, "a", func(c *fabric.Config) { c.NATS = options(link) })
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
