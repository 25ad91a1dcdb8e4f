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

// The server stores the writes one after the other, and its disk takes 10 ms for each. The nodes request more locks at a
// time than it can store in 8 s. If the disk has been fast before, no delay has warned the
// nodes when it slows down.
func TestLockTrafficCostsNoLease(t *testing.T) {
	natstest.Slow(t)
	for _, row := range []lockTraffic{
		{nodes: 8, lease: fabric.MinLease},
		{nodes: 20, lease: fabric.DefaultLease},
		{nodes: 20, lease: fabric.DefaultLease, wasFast: true},
	} {
		natstest.RunBubble(t, fmt.Sprintf("%+v", row), row.run)
	}
}

type lockTraffic struct {
	nodes   int
	lease   time.Duration
	wasFast bool
}

func (l lockTraffic) run(t *testing.T, s *natstest.Server) {
	const slowWrite, fastWrite, duration, callersPerNode = 10 * time.Millisecond, 100 * time.Microsecond, 20 * time.Second, 100
	var writeTime atomic.Int64
	s.RelayAPI(func(m *nats.Msg) bool {
		if strings.Contains(m.Subject, "$KV.") {
			time.Sleep(time.Duration(writeTime.Load()))
		}
		return false
	})
	setUp := func(c *fabric.Config) { c.Domain, c.Lease = natstest.RelayDomain, l.lease }
	nodes := []process{join(t, s, "bystander", mutex, setUp)}
	for i := range l.nodes {
		nodes = append(nodes, join(t, s, fmt.Sprint("m", i), mutex, setUp))
	}
	writeTime.Store(int64(slowWrite))
	if l.wasFast {
		writeTime.Store(int64(fastWrite))
		time.AfterFunc(500*time.Millisecond, func() { writeTime.Store(int64(slowWrite)) })
	}
	ctx := natstest.Within(t, duration)
	var done atomic.Int64
	var wg sync.WaitGroup
	for i := range callersPerNode * l.nodes {
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				_ = nodes[1+i%l.nodes].Do(ctx, fmt.Sprint(i, "/", n), func(context.Context, *lock.Lock) error { done.Add(1); return nil })
			}
		})
	}
	least := l.lease
	for ; ctx.Err() == nil; time.Sleep(slowWrite) {
		for _, p := range nodes {
			least = min(least, p.node.LeaseLeft())
		}
	}
	writeTime.Store(0)
	wg.Wait()
	t.Logf("%d acquisitions; at least %v was left of each lease", done.Load(), least)
	if least < l.lease/10 {
		t.Errorf("only %v was left of a lease", least)
	}
	if capacity := int64(duration / slowWrite / 2); done.Load() < capacity/2 {
		t.Errorf("%d acquisitions, want at least half of the server's capacity of %d", done.Load(), capacity)
	}
}
