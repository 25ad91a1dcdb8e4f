package lock_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// The server stores 100 writes a second, one after the other. Eight nodes request 800 locks at a time, which would
// queue 8 s of writes. All nodes have the shortest lease.
func TestLockTrafficCostsNoLease(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const writeTime, duration = 10 * time.Millisecond, 20 * time.Second
		var slow atomic.Bool
		s.RelayAPI(func(m *nats.Msg) bool {
			if slow.Load() && strings.Contains(m.Subject, "$KV.") {
				time.Sleep(writeTime)
			}
			return false
		})
		setUp := func(c *fabric.Config) { c.Domain, c.Lease = natstest.RelayDomain, fabric.MinLease }
		nodes := []process{join(t, s, "bystander", mutex, setUp)}
		for i := range 8 {
			nodes = append(nodes, join(t, s, fmt.Sprint("m", i), mutex, setUp))
		}
		slow.Store(true)
		ctx := natstest.Within(t, duration)
		var done atomic.Int64
		var wg sync.WaitGroup
		for i := range 800 {
			wg.Go(func() {
				for n := 0; ctx.Err() == nil; n++ {
					_ = nodes[1+i%8].Do(ctx, fmt.Sprint(i, "/", n), func(context.Context, *lock.Lock) error { done.Add(1); return nil })
				}
			})
		}
		least := fabric.MinLease
		for ; ctx.Err() == nil; time.Sleep(writeTime) {
			for _, p := range nodes {
				least = min(least, p.node.LeaseLeft())
			}
		}
		slow.Store(false)
		wg.Wait()
		t.Logf("%d acquisitions; at least %v was left of each lease", done.Load(), least)
		if least < fabric.MinLease/10 {
			t.Errorf("only %v was left of a lease", least)
		}
		if capacity := int64(duration / writeTime / 2); done.Load() < capacity/2 {
			t.Errorf("%d acquisitions, want at least half of the server's capacity of %d", done.Load(), capacity)
		}
	})
}
