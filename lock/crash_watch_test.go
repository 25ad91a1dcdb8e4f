package lock_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// No waiter stays first in the queue for longer than one turn of 20 ms.
func TestBusySemaphoreRegainsTheSlotsOfACrashedHolder(t *testing.T) {
	natstest.Long(t)
	for _, row := range []struct {
		nodes  int
		guests bool
	}{{3, false}, {3, true}, {12, true}} {
		natstest.RunBubble(t, fmt.Sprintf("%+v", row), func(t *testing.T, s *natstest.Server) {
			if row.nodes > 3 {
				natstest.Slow(t)
			}
			start := func(pid string) process {
				return join(t, s, pid, lock.Config{Limit: 4}, leaseOf(fabric.MinLease), func(c *fabric.Config) { c.Guest = row.guests })
			}
			var nodes []process
			for i := range row.nodes {
				nodes = append(nodes, start(fmt.Sprint("m", i)))
			}
			victim := start("victim")
			held := []*lock.Lock{victim.acquire(t, "x"), victim.acquire(t, "x")}
			ctx, stop := context.WithCancel(t.Context())
			var turns [5]atomic.Int64
			var wg sync.WaitGroup
			for i := range 3 * row.nodes {
				wg.Go(func() {
					for ctx.Err() == nil {
						_ = nodes[i%row.nodes].Do(ctx, "x", func(_ context.Context, next *lock.Lock) error {
							if next.Slot() <= 2 && held[next.Slot()-1].Valid() {
								t.Errorf("slot %d has two holders", next.Slot())
							}
							turns[next.Slot()].Add(1)
							time.Sleep(20 * time.Millisecond)
							return nil
						})
					}
				})
			}
			time.Sleep(300 * time.Millisecond)
			victim.link.Cut()
			time.Sleep(2 * fabric.MinLease)
			if a, b := turns[1].Load(), turns[2].Load(); a == 0 || b == 0 {
				t.Errorf("two leases after the crash, the holder's slots have had %d and %d turns", a, b)
			}
			stop()
			wg.Wait()
		})
	}
}

func TestImpatientWaiterGetsTheLockOfACrashedHolder(t *testing.T) {
	for _, row := range []struct {
		timeout, pause time.Duration
		guests         bool
	}{{200 * time.Millisecond, 100 * time.Millisecond, false}, {3 * time.Second, 100 * time.Millisecond, true}, {50 * time.Millisecond, 2 * time.Second, true}} {
		natstest.RunBubble(t, fmt.Sprint(row.timeout, " guests ", row.guests), func(t *testing.T, s *natstest.Server) {
			asRow := func(c *fabric.Config) { c.Guest = row.guests }
			waiter, holder := join(t, s, "waiter", mutex, asRow), join(t, s, "holder", mutex, asRow)
			held := holder.acquire(t, "x")
			holder.link.Cut()
			for crashed := time.Now(); time.Since(crashed) < 2*ttl; time.Sleep(row.pause) {
				if next, err := waiter.Acquire(natstest.Within(t, row.timeout), "x"); err == nil {
					if held.Valid() {
						t.Error("two holders")
					}
					release(t, next)
					return
				}
			}
			t.Error("every call has timed out for two leases")
		})
	}
}

// shortLivedWaiters starts a guest every interval, for the time total. Each waits for the lock x for the time timeout, and
// then leaves. It calls granted for each that gets the lock.
//
// Join takes up to a second beside a member that is cut off. Each guest begins to wait only after
// that, because otherwise chance would decide for how much of the time anybody waits.
func shortLivedWaiters(t *testing.T, s *natstest.Server, interval, timeout, total time.Duration, granted func()) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for began := time.Now(); time.Since(began) < total; time.Sleep(interval) {
		wg.Go(func() {
			turn := time.After(time.Second)
			p := join(t, s, fmt.Sprint("w", time.Now().UnixMilli()), mutex, guest)
			<-turn
			_ = p.Do(natstest.Within(t, timeout), "x", func(context.Context, *lock.Lock) error { granted(); return nil })
			_ = p.node.Leave(t.Context())
		})
	}
}

// No process lives long enough to watch the holder for a whole lease.
func TestShortLivedWaitersGetTheLockOfACrashedHolder(t *testing.T) {
	natstest.Long(t)
	for _, row := range []struct{ interval, timeout time.Duration }{{time.Second, 3 * time.Second}, {400 * time.Millisecond, 400 * time.Millisecond}} {
		natstest.RunBubble(t, row.timeout.String(), func(t *testing.T, s *natstest.Server) {
			holder := join(t, s, "holder", mutex, guest)
			held := holder.acquire(t, "x")
			time.AfterFunc(ttl, holder.link.Cut)
			deadline := time.Now().Add(3 * ttl)
			var inTime atomic.Bool
			shortLivedWaiters(t, s, row.interval, row.timeout, 3*ttl, func() {
				if held.Valid() {
					t.Error("two holders")
				}
				if time.Now().Before(deadline) {
					inTime.Store(true)
				}
			})
			if !inTime.Load() {
				t.Error("nobody has got the lock within two leases")
			}
		})
	}
}

// The holder's renewals are late twice, but in time. A different waiter sees each delay, and together they are longer than the
// lease. What the first has stored must not count for the second.
func TestSilencesOfDifferentRenewalsDoNotAddUp(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const delay = ttl * 4 / 5
		holder := join(t, s, "holder", mutex, guest)
		first, second := join(t, s, "first", mutex, guest), join(t, s, "second", mutex, guest)
		held := holder.acquire(t, "x")
		for _, waiter := range []process{first, second} {
			holder.link.Cut()
			if _, err := waiter.Acquire(natstest.Within(t, delay), "x"); err == nil {
				t.Fatalf("%s has taken the lock from a live holder", waiter.node.PID())
			}
			natstest.Check(t, waiter.node.Leave(t.Context()))
			holder.link.Heal()
			natstest.Eventually(t, "a renewal", func() bool { return holder.node.LeaseLeft() > ttl*4/5 })
		}
		if !held.Valid() {
			t.Errorf("the lock has ended: %v", context.Cause(held.Context()))
		}
	})
}

// The survivor monitors only its predecessor, until it finds that one crashed. It then monitors all the others together.
func TestManyCrashedWaitersCostTwoLeases(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		crashed := []process{join(t, s, "holder", mutex, guest)}
		held := crashed[0].acquire(t, "x")
		for i := range 10 {
			crashed = append(crashed, join(t, s, fmt.Sprint("w", i), mutex, guest))
			crashed[i+1].enqueue(t, "x")
		}
		waiter := join(t, s, "survivor", mutex, guest).enqueue(t, "x")
		for _, p := range crashed {
			p.crash()
		}
		release(t, successor(t, held, 2*ttl+ttl/5, waiter))
	})
}

// The programs run so far apart that none can continue the check of the one before.
func TestSecondShortProgramGetsTheLockOfACrashedHolder(t *testing.T) {
	for name, acquire := range map[string]func(*lock.Locker, context.Context, string) (*lock.Lock, error){
		"Acquire":    (*lock.Locker).Acquire,
		"TryAcquire": (*lock.Locker).TryAcquire,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			holder := join(t, s, "holder", mutex, guest)
			holder.acquire(t, "x")
			holder.crash()

			for i, want := range []bool{false, true} {
				time.Sleep(2 * ttl)
				p := join(t, s, fmt.Sprint("run", i), mutex, guest)
				_, err := acquire(p.Locker, natstest.Within(t, time.Second), "x")
				natstest.Check(t, p.node.Leave(t.Context()))

				if got := err == nil; got != want {
					t.Errorf("program %d has got the lock: %t (%v), want %t", i+1, got, err, want)
				}
			}
		})
	}
}

func TestLeaveWaitsOnlyForTheCheckOfACrashedHolder(t *testing.T) {
	for name, tt := range map[string]struct {
		crashed bool
		want    time.Duration
	}{
		"a live holder":    {want: 0},
		"a crashed holder": {crashed: true, want: time.Second}, // half of the time to the deadline
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			holder := join(t, s, "holder", mutex, guest)
			holder.acquire(t, "x")
			if tt.crashed {
				holder.crash()
			}
			time.Sleep(2 * ttl)
			waiter := join(t, s, "waiter", mutex, guest)
			if _, err := waiter.Acquire(natstest.Within(t, time.Second), "x"); err == nil {
				t.Fatal("the waiter has got the lock within a second")
			}

			began := time.Now()
			natstest.Check(t, waiter.node.Leave(natstest.Within(t, 2*time.Second)))

			if got := time.Since(began).Round(time.Second / 2); got != tt.want {
				t.Errorf("Leave took %v, want %v", got, tt.want)
			}
		})
	}
}
