package lock_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

const allPages = keyPrefix + "p.*.*.*.n._.lock.*"

// podPID returns a PID as long as the default one of a pod. About 50 entries with such PIDs fit into a record without pages.
func podPID(i int) string { return fmt.Sprintf("shop-worker-7d9f8c6b5d-%05d-x7Kq93Lm", i) }

// 200 processes ask for one lock at the same moment, as jobs with one schedule do. The server handles 5,000 requests a second.
func TestCrowdOfProcessesIsCheap(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const crowd, requestTime, maxMessagesPerTurn = 200, 200 * time.Microsecond, 100
		var slow atomic.Bool
		s.RelayAPI(func(*nats.Msg) bool {
			if slow.Load() {
				time.Sleep(requestTime)
			}
			return false
		})
		var nodes []process
		var conns []*nats.Conn
		for i := range crowd {
			nc := s.Connect()
			conns = append(conns, nc)
			nodes = append(nodes, join(t, s, podPID(i), mutex, guest, func(c *fabric.Config) { c.Domain, c.Conn, c.NATS = natstest.RelayDomain, nc, nil }))
		}
		sent := func() (n uint64) {
			for _, nc := range conns {
				n += nc.Stats().OutMsgs
			}
			return n
		}
		slow.Store(true)
		before, began := sent(), time.Now()
		var wg sync.WaitGroup
		for _, p := range nodes {
			wg.Go(func() {
				err := p.Do(natstest.Within(t, time.Minute), "x", func(context.Context, *lock.Lock) error { time.Sleep(20 * time.Millisecond); return nil })
				if err != nil || p.node.LeaseLeft() < ttl/2 {
					t.Errorf("Do = %v, with %v left of the lease", err, p.node.LeaseLeft())
				}
				_ = p.node.Leave(t.Context())
			})
		}
		wg.Wait()
		perTurn := (sent() - before) / crowd
		t.Logf("%d messages for each turn; all were served in %v", perTurn, time.Since(began))
		if perTurn > maxMessagesPerTurn {
			t.Errorf("%d messages for each turn, want at most %d", perTurn, maxMessagesPerTurn)
		}
		time.Sleep(3 * time.Second)
		if left := stored(t, s.Connect(), stream, allPages); len(left) > 0 {
			t.Errorf("%d pages are left", len(left))
		}
	})
}

// The fabric has only guests, and so no coordinator that would sweep the pages.
func TestLongQueueLeavesNoPages(t *testing.T) {
	natstest.Slow(t)
	for _, crash := range []bool{false, true} {
		natstest.RunBubble(t, fmt.Sprint("crash ", crash), func(t *testing.T, s *natstest.Server) {
			first, nc := join(t, s, "first", mutex, guest), s.Connect()
			held := first.acquire(t, "x")
			var wg sync.WaitGroup
			for i := range 80 {
				p := join(t, s, podPID(i), mutex, guest)
				wg.Go(func() {
					natstest.Check(t, p.Do(t.Context(), "x", func(context.Context, *lock.Lock) error { return nil }))
					if crash {
						p.crash()
					}
					_ = p.node.Leave(t.Context())
				})
				time.Sleep(time.Millisecond)
			}
			if len(stored(t, nc, stream, allPages)) == 0 {
				t.Fatal("the record has no pages")
			}
			release(t, held)
			wg.Wait()
			time.Sleep(3 * time.Second)
			if crash {
				time.Sleep(2 * time.Minute) // until a sweep by first
			}
			if left := stored(t, nc, stream, allPages); len(left) > 0 {
				t.Errorf("%d pages are left", len(left))
			}
		})
	}
}

// The processes arrive together, and request the lock again after each turn. So the record never stops changing for those
// that have backed off.
func TestCrowdJoinsABusyLock(t *testing.T) {
	natstest.Slow(t)
	for name, pidOf := range map[string]func(int) string{"one record": func(i int) string { return fmt.Sprint("m", i) }, "pages": podPID} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			const crowd, maxFirstWait = 60, 10 * time.Second
			var nodes []process
			for i := range crowd {
				link := s.Link()
				link.Delay(time.Duration(4+i%3) * time.Millisecond)
				nodes = append(nodes, joinOver(t, link, pidOf(i), mutex, guest))
			}
			ctx, stop := context.WithTimeout(t.Context(), maxFirstWait)
			defer stop()
			began := time.Now()
			var served atomic.Int64
			var wg sync.WaitGroup
			for _, p := range nodes {
				firstTurn := sync.OnceFunc(func() {
					if served.Add(1) == crowd {
						stop()
					}
				})
				wg.Go(func() {
					for p.Do(ctx, "x", func(context.Context, *lock.Lock) error { firstTurn(); return nil }) == nil {
					}
				})
			}
			wg.Wait()
			t.Logf("%d were served within %v", served.Load(), time.Since(began))
			if served.Load() < crowd {
				t.Errorf("only %d of %d processes have had a turn", served.Load(), crowd)
			}
		})
	}
}
