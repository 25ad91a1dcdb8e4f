package lock_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

// The order holds across nodes even though most of the waiters of m0 and m1 are only in their node's memory.
func TestFirstComeFirstServed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var nodes []process
		for i := range 4 {
			nodes = append(nodes, join(t, s, fmt.Sprint("m", i), mutex))
		}
		held := nodes[0].acquire(t, "x")
		var waiters []<-chan *lock.Lock
		for _, i := range []int{3, 0, 0, 1, 1, 0, 1, 2, 1, 0, 0, 1, 3, 0} {
			waiters = append(waiters, nodes[i].enqueue(t, "x"))
		}
		for i, waiter := range waiters {
			time.Sleep(time.Duration(i%3) * time.Second)
			if slices.ContainsFunc(waiters, func(w <-chan *lock.Lock) bool { return len(w) > 0 }) {
				t.Fatalf("two holders before turn %d", i)
			}
			release(t, held)
			if cause := context.Cause(held.Context()); held.Valid() || !errors.Is(cause, lock.ErrReleased) {
				t.Fatalf("after Release, Valid = %t and the cause is %v", held.Valid(), cause)
			}
			held = successor(t, held, time.Millisecond, waiter)
		}
		release(t, held)
	})
}

// Every node holds the lock for 100 ms and pauses as long. With an election, the youngest nodes got almost no turns.
func TestNobodyStarves(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, turns := natstest.Within(t, 10*time.Second), make([]int, 5)
		var wg sync.WaitGroup
		for i := range turns {
			p := join(t, s, fmt.Sprint("m", i), mutex)
			wg.Go(func() {
				for p.Do(ctx, "x", func(context.Context, *lock.Lock) error { time.Sleep(100 * time.Millisecond); return nil }) == nil {
					turns[i]++
					time.Sleep(100 * time.Millisecond)
				}
			})
		}
		wg.Wait()
		if slices.Min(turns) < 18 || slices.Max(turns) > slices.Min(turns)+1 {
			t.Errorf("turns = %v, want about 20 each", turns)
		}
	})
}

// The record changes every 2 ms, and the distant node needs 100 ms from a read to its write.
func TestDistantNodeGetsABusyLock(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		near, link := join(t, s, "near", mutex), s.Link()
		link.Delay(100 * time.Millisecond)
		far := joinOver(t, link, "far", mutex)
		ctx, stop := context.WithCancel(t.Context())
		busy := natstest.Go(func() (err error) {
			for err == nil {
				err = near.Do(ctx, "x", func(context.Context, *lock.Lock) error { time.Sleep(2 * time.Millisecond); return nil })
			}
			return err
		})
		time.Sleep(10 * time.Millisecond)
		release(t, natstest.Must(far.Acquire(natstest.Within(t, 5*time.Second), "x"))(t))
		stop()
		<-busy
	})
}

func TestRequestKeepsItsPlaceAfterAConflict(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, link := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Link()
		link.Delay(100 * time.Millisecond)
		far := joinOver(t, link, "far", mutex)
		held := a.acquire(t, "x")
		first := far.enqueue(t, "x") // writes now, reads after one round trip, and writes again after two
		time.Sleep(140 * time.Millisecond)
		tied, later := a.enqueue(t, "x"), b.enqueue(t, "x") // tied has seen the same revision as first
		time.Sleep(time.Second)
		for _, waiter := range []<-chan *lock.Lock{tied, first, later} {
			release(t, held)
			held = successor(t, held, time.Second, waiter)
		}
		release(t, held)
	})
}

func TestReleaseWakesOneWaiter(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		held := join(t, s, "holder", mutex).acquire(t, "x")
		var waiters []<-chan *lock.Lock
		for i := range 6 {
			waiters = append(waiters, join(t, s, fmt.Sprint("m", i), mutex).enqueue(t, "x"))
		}
		var readers sync.Map
		natstest.Subscribe(t, s.Connect(), getSubject, func(m *nats.Msg) {
			if strings.Contains(string(m.Data), subjectOf("x")) {
				readers.Store(strings.Split(m.Reply, ".")[4], true)
			}
		})
		release(t, held)
		defer release(t, successor(t, held, time.Millisecond, waiters[0]))
		time.Sleep(20 * time.Millisecond)
		for pid := range readers.Range {
			if pid != "holder" && pid != "m0" {
				t.Errorf("%s has read the record", pid)
			}
		}
	})
}

func TestSemaphore(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var holders [4]atomic.Int32 // by slot
		var tokens [4]atomic.Uint64
		work := func(_ context.Context, held *lock.Lock) error {
			defer holders[held.Slot()].Add(-1)
			if holders[held.Slot()].Add(1) != 1 || tokens[held.Slot()].Swap(held.Token()) >= held.Token() {
				t.Errorf("slot %d has two holders, or its token has not risen", held.Slot())
			}
			time.Sleep(time.Second)
			return nil
		}
		var wg sync.WaitGroup
		began := time.Now()
		for i := range 3 {
			p := join(t, s, fmt.Sprint("m", i), lock.Config{Limit: 3})
			for range 20 {
				wg.Go(func() {
					if err := p.Do(t.Context(), "x", work); err != nil {
						t.Error(err)
					}
				})
			}
		}
		wg.Wait()
		if took := time.Since(began); took > 21*time.Second {
			t.Errorf("60 turns of a second in 3 slots took %v", took)
		}
	})
}

func TestLowestLimitApplies(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		one, three := join(t, s, "a", mutex), join(t, s, "b", lock.Config{Limit: 3})
		held := one.acquire(t, "x")
		three.wantTaken(t, "x")
		waiter := three.enqueue(t, "x")
		if len(waiter) > 0 {
			t.Fatal("a semaphore has joined the holder of a mutex")
		}
		release(t, held)
		held = successor(t, held, time.Millisecond, waiter)
		one.wantTaken(t, "x")
		waiter = one.enqueue(t, "x")
		three.wantTaken(t, "x") // it would overtake the waiter
		release(t, held)
		release(t, successor(t, held, time.Millisecond, waiter))
	})
}

// The waiter is in the node of the holder, and needs the lock for itself.
func TestLocalWaiterIsNotOvertaken(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", lock.Config{Limit: 3}), join(t, s, "b", lock.Config{Limit: 3})
		held := a.acquire(t, "x")
		a.Locker = natstest.Must(lock.New(a.node, mutex))(t)
		waiter := a.enqueue(t, "x")
		b.wantTaken(t, "x")
		release(t, held)
		release(t, successor(t, held, time.Millisecond, waiter))
	})
}

func TestTryAcquireDoesNotWait(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		held := natstest.Must(a.TryAcquire(t.Context(), "x"))(t)
		a.wantTaken(t, "x")
		b.wantTaken(t, "x")
		release(t, held)
		b.wantFree(t, "x") // although its cached record shows a holder

		held = a.acquire(t, "x")
		waiter := b.enqueue(t, "x")
		b.wantTaken(t, "x")
		release(t, held)
		release(t, successor(t, held, time.Millisecond, waiter))
	})
}

func TestCanceledWaitersAreSkipped(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		held, ctx := a.acquire(t, "x"), natstest.Within(t, time.Second)
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				if _, err := b.Acquire(ctx, "x"); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Acquire = %v, want the context's error", err)
				}
			})
		}
		time.Sleep(10 * time.Millisecond)
		waiter := b.enqueue(t, "x")
		wg.Wait()
		release(t, held)
		next := successor(t, held, 10*time.Millisecond, waiter)
		release(t, held) // a repeated release does not affect the next holder
		a.wantTaken(t, "x")
		release(t, next)
	})
}

func TestLongLocalQueueKeepsTheRecordSmall(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc := join(t, s, "a", mutex), s.Connect()
		var writes, largest atomic.Int64
		natstest.Subscribe(t, nc, subjectOf("x"), func(m *nats.Msg) {
			writes.Add(1)
			largest.Store(max(largest.Load(), int64(len(m.Data))))
		})
		held := a.acquire(t, "x")
		const queue = 300
		var wg sync.WaitGroup
		for range queue {
			wg.Go(func() { a.Do(t.Context(), "x", func(context.Context, *lock.Lock) error { return nil }) })
		}
		time.Sleep(10 * time.Millisecond)
		if info := natstest.Must(lock.Inspect(t.Context(), a.node, "x"))(t); info.Held != 1 || info.Waiting != queue {
			t.Errorf("Inspect = %+v, want one holder and %d waiters", info, queue)
		}
		before := writes.Load()
		release(t, held)
		wg.Wait()
		if n := writes.Load() - before; n > queue+1 || largest.Load() > 300 {
			t.Errorf("%d handovers took %d writes of up to %d bytes", queue, n, largest.Load())
		}
	})
}

func TestUnusedNamesLeaveNothing(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Connect()
		wantNothing := func(when string) {
			t.Helper()
			if left := append(stored(t, nc, stream, keyPrefix+"n.>"), stored(t, nc, "fab_c_production_history", keyPrefix+"n.>")...); len(left) > 0 {
				t.Fatalf("%s, the bucket or the history has %v", when, left)
			}
		}
		var token uint64
		for _, name := range []string{"order/4711", "a.*.> b\r\n", "\xff", "\xfe", strings.Repeat("\x00", lock.MaxName), "order/4711"} {
			held := a.acquire(t, name)
			b.wantTaken(t, name)
			b.wantFree(t, "other")
			release(t, held)
			if held.Token() <= token {
				t.Errorf("%.20q: token %d follows %d", name, held.Token(), token)
			}
			token = held.Token()
			time.Sleep(3 * time.Second)
		}
		time.Sleep(time.Minute)
		wantNothing("after the releases")
		for i := range 5 {
			a.acquire(t, fmt.Sprint("upload/", i))
		}
		a.crash()
		time.Sleep(2*time.Minute + ttl)
		wantNothing("after a crash")
	})
}

func TestDoReleasesAfterAnErrorOrAPanic(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, failure := join(t, s, "a", mutex), errors.New("failure")
		if err := a.Do(t.Context(), "x", func(context.Context, *lock.Lock) error { return failure }); !errors.Is(err, failure) {
			t.Errorf("Do = %v, want the function's error", err)
		}
		func() {
			defer func() { _ = recover() }()
			a.Do(t.Context(), "x", func(context.Context, *lock.Lock) error { panic("failure") })
		}()
		a.wantFree(t, "x")
	})
}

func TestBadInput(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", mutex)
		for _, cfg := range []lock.Config{{Limit: -1}, {Limit: lock.MaxLimit + 1}, {Grace: -1}, {Grace: ttl / 2}} {
			if _, err := lock.New(a.node, cfg); !errors.Is(err, lock.ErrConfig) {
				t.Errorf("New(%+v) = %v, want ErrConfig", cfg, err)
			}
		}
		for _, name := range []string{"", strings.Repeat("x", lock.MaxName+1)} {
			if _, err := a.TryAcquire(t.Context(), name); !errors.Is(err, lock.ErrName) {
				t.Errorf("TryAcquire with a name of %d bytes = %v, want ErrName", len(name), err)
			}
		}
		member := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "b", Role: fabric.RoleMember, NATS: s.Link().Options()}))(t)
		defer member.Leave(t.Context())
		if _, err := lock.New(member, mutex); !errors.Is(err, fabric.ErrNotCandidate) {
			t.Errorf("New with RoleMember = %v, want ErrNotCandidate", err)
		}
	})
}

func TestList(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, crashed := join(t, s, "a", lock.Config{Limit: 12}, guest), join(t, s, "b", mutex, guest), join(t, s, "c", mutex, guest)
		crashed.acquire(t, "abandoned")
		crashed.crash()
		b.acquire(t, "old")
		time.Sleep(ttl + time.Second)
		for range 12 {
			a.acquire(t, "wide")
		}
		for range 4 {
			b.enqueue(t, "wide")
		}
		b.acquire(t, "new")
		release(t, b.acquire(t, "released"))
		got := natstest.Must(lock.List(t.Context(), a.node, 2))(t)
		if got.Names != 3 || got.Held != 14 || got.Waiting != 4 || len(got.Locks) != 2 || got.Locks[1].Name != "old" {
			t.Fatalf("List = %+v, want 3 names, 14 holders and 4 waiters, and the locks wide and old", got)
		}
		if wide := got.Locks[0]; wide.Name != "wide" || wide.Held != 12 || len(wide.Holders) != 10 || !slices.Equal(wide.Next, []fabric.PID{"b"}) {
			t.Errorf("the first lock is %+v, want wide with 10 of its 12 holders", wide)
		}
	})
}
