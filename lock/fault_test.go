package lock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// A fabric of guests has no coordinator that would notice the crashes. The survivor needs one lease for its
// predecessor, and one for all the others together.
func TestCutOffHolderAndCrashedWaitersAreSkipped(t *testing.T) {
	for _, guests := range []bool{false, true} {
		natstest.RunBubble(t, fmt.Sprint("guests ", guests), func(t *testing.T, s *natstest.Server) {
			start := func(pid string) process {
				return join(t, s, pid, lock.Config{Grace: time.Second}, func(c *fabric.Config) { c.Guest = guests })
			}
			survivor, holder, crashed := start("survivor"), start("holder"), []process{start("w1"), start("w2"), start("w3")}
			held := holder.acquire(t, "x")
			lostAt := natstest.Go(func() time.Time { <-held.Context().Done(); return time.Now() })
			for _, p := range crashed {
				p.enqueue(t, "x")
			}
			waiter := survivor.enqueue(t, "x")
			holder.link.Cut()
			for _, p := range crashed {
				p.crash()
			}
			limit := ttl + ttl/5
			if guests {
				limit *= 2
			}
			release(t, successor(t, held, limit, waiter))
			if gap, cause := time.Since(<-lostAt), context.Cause(held.Context()); gap < time.Second || !errors.Is(cause, lock.ErrLost) {
				t.Errorf("the holder had %v to stop, with the cause %v", gap, cause)
			}
		})
	}
}

func TestTryAcquireSkipsCrashedProcesses(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		holder, waiter := join(t, s, "holder", mutex, guest), join(t, s, "waiter", mutex, guest)
		held := holder.acquire(t, "x")
		waiter.enqueue(t, "x")
		holder.crash()
		waiter.crash()
		early := join(t, s, "early", mutex, guest)
		early.wantTaken(t, "x") // their leases are still valid
		natstest.Check(t, early.node.Leave(t.Context()))
		time.Sleep(ttl)

		late := join(t, s, "late", mutex, guest)
		next := natstest.Must(late.TryAcquire(natstest.Within(t, ttl+ttl/5), "x"))(t)
		if next.Token() <= held.Token() {
			t.Errorf("token %d follows %d", next.Token(), held.Token())
		}
	})
}

func TestImpatientTryAcquireSucceedsLater(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		holder := join(t, s, "holder", mutex, guest)
		holder.acquire(t, "x")
		holder.crash()
		time.Sleep(ttl)
		b := join(t, s, "b", mutex, guest)
		if _, err := b.TryAcquire(natstest.Within(t, time.Second), "x"); !errors.Is(err, lock.ErrTaken) || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("TryAcquire = %v, want ErrTaken and the context's error", err)
		}
		time.Sleep(ttl)
		b.wantFree(t, "x")
	})
}

func TestRestartedProcessRemovesItsOldEntries(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		first := join(t, s, "a", mutex)
		first.acquire(t, "x")
		first.crash()
		join(t, s, "a", mutex).wantFree(t, "x")
	})
}

func TestOutageEndsTheLockAndKeepsTheQueue(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		var waiter <-chan *lock.Lock
		err := a.Do(t.Context(), "x", func(ctx context.Context, _ *lock.Lock) error {
			waiter = b.enqueue(t, "x")
			s.Stop()
			natstest.AwaitWithin(t, ttl, "the end of the lock", ctx.Done())
			s.Start()
			time.Sleep(3 * ttl)
			if len(waiter) > 0 {
				t.Error("the lock was passed on before its live holder released it")
			}
			return nil
		})
		if !errors.Is(err, lock.ErrLost) {
			t.Errorf("Do = %v, want ErrLost", err)
		}
		release(t, natstest.AwaitWithin(t, time.Second, "the waiter", waiter))
	})
}

func TestLostSignalDelaysTheWaiterOnly(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		defer s.Intercept("fab.c.production.y.lock-b.a", func([]byte) []byte { return nil })()
		held, waiter := a.acquire(t, "x"), b.enqueue(t, "x")
		release(t, held)
		release(t, successor(t, held, ttl/4+time.Millisecond, waiter))
	})
}

func TestAbandonedWriteIsUndone(t *testing.T) {
	for name, cut := range map[string]func(*natstest.Link){"lost reply": (*natstest.Link).CutReplies, "late write": (*natstest.Link).Cut} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
			cut(a.link)
			if _, err := a.Acquire(natstest.Within(t, 1200*time.Millisecond), "x"); !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("Acquire = %v, want the context's error", err)
			}
			a.link.Heal()
			time.Sleep(time.Second)
			b.wantFree(t, "x")
		})
	}
}

// The server gets a's write only after a has given up. A later write of a must have made it fail.
func TestUnansweredWriteIsFenced(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", lock.Config{Limit: 2}), join(t, s, "b", lock.Config{Limit: 2}), s.Connect()
		held := b.acquire(t, "x")
		natstest.Check(t, a.Do(t.Context(), "x", func(context.Context, *lock.Lock) error { return nil })) // a caches the record
		revision := natstest.Must(natstest.Stream(t, natstest.JetStream(t, nc), stream).GetLastMsgForSubject(t.Context(), subjectOf("x")))(t).Sequence
		values := make(chan []byte, 1)
		stop := s.Intercept(subjectOf("x"), func(value []byte) []byte { values <- value; return nil })
		if _, err := a.TryAcquire(natstest.Within(t, 400*time.Millisecond), "x"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("TryAcquire = %v, want the context's error", err)
		}
		stop()
		time.Sleep(3 * time.Second)
		late := &nats.Msg{Subject: subjectOf("x"), Data: <-values, Header: nats.Header{"Nats-Expected-Last-Subject-Sequence": {fmt.Sprint(revision)}}}
		natstest.Must(nc.RequestMsg(late, time.Second))(t)
		b.wantFree(t, "x")
		release(t, held)
	})
}

// A write that creates a key can be stored again once the key has expired. Nobody holds the lock that it describes.
func TestVeryLateCreateIsUndone(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Connect()
		writes := natstest.Must(nc.SubscribeSync(subjectOf("x")))(t)
		natstest.Flush(t, nc)
		release(t, a.acquire(t, "x"))
		create := natstest.Must(writes.NextMsg(time.Second))(t)
		replay := func() {
			time.Sleep(3 * time.Second)
			natstest.Must(nc.RequestMsg(&nats.Msg{Subject: create.Subject, Header: create.Header, Data: create.Data}, time.Second))(t)
			b.wantTaken(t, "x")
		}
		replay()
		release(t, natstest.AwaitWithin(t, ttl/2, "the waiter", b.enqueue(t, "x")))
		replay()
		time.Sleep(2 * time.Minute) // without a waiter, the sweep removes it
		b.wantFree(t, "x")
	})
}

func TestStaleReadsGrantNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Connect()
		read := func() []byte {
			return natstest.Must(nc.Request(getSubject, []byte(`{"last_by_subj":"`+subjectOf("x")+`"}`), time.Second))(t).Data
		}
		held := b.acquire(t, "x")
		heldByB := read()
		release(t, held)
		empty := read()
		time.Sleep(3 * time.Second)
		absent := read()

		held = a.acquire(t, "x")
		waiter := b.enqueue(t, "x")
		// A holder takes a missing record for a stale read only during its first seconds, so those replies come first.
		for _, reply := range [][]byte{absent, empty, heldByB} {
			stop := s.Intercept(getSubject, func(request []byte) []byte {
				if strings.Contains(string(request), subjectOf("x")) {
					return reply
				}
				return nil
			})
			if _, err := b.TryAcquire(natstest.Within(t, 2*time.Second), "x"); err == nil || len(waiter) > 0 || !held.Valid() {
				t.Fatalf("with the stale reply %s: TryAcquire = %v, %d further holders, holder valid: %t", reply, err, len(waiter), held.Valid())
			}
			stop()
		}
		release(t, held)
		release(t, successor(t, held, 2*ttl, waiter))
	})
}

// A holder cannot tell a stale "no such key" from a record that was lost. It gives up its lock, which is the safe choice.
func TestStaleMissingRecordEndsTheHolderFirst(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Connect()
		absent := natstest.Must(nc.Request(getSubject, []byte(`{"last_by_subj":"`+subjectOf("x")+`"}`), time.Second))(t).Data
		held := a.acquire(t, "x")
		waiter := b.enqueue(t, "x")
		stop := s.Intercept(getSubject, func(request []byte) []byte {
			if strings.Contains(string(request), subjectOf("x")) {
				return absent
			}
			return nil
		})
		time.Sleep(kv.Reread + ttl)
		stop()
		if cause := context.Cause(held.Context()); !errors.Is(cause, lock.ErrLost) || len(waiter) > 0 {
			t.Fatalf("the cause is %v, with %d further holders; want ErrLost and none", cause, len(waiter))
		}
		release(t, held)
		release(t, successor(t, held, 2*ttl, waiter))
	})
}

func TestForeignRecordGrantsAndEndsNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Connect()
		held := a.acquire(t, "x")
		for _, value := range []string{"text", fmt.Sprintf(`{"key":%q}`, lockrecord.Key("x"))} {
			natstest.Request(t, nc, subjectOf("x"), []byte(value)) // without a guard, as "nats kv put" writes
			if _, err := b.Acquire(t.Context(), "x"); !errors.Is(err, fabric.ErrForeignRecord) {
				t.Fatalf("Acquire over %q = %v, want ErrForeignRecord", value, err)
			}
			time.Sleep(ttl)
			if !held.Valid() {
				t.Fatalf("the record %q has ended the lock", value)
			}
		}
		if err := held.Release(t.Context()); !errors.Is(err, fabric.ErrForeignRecord) {
			t.Errorf("Release = %v, want ErrForeignRecord", err)
		}
	})
}

func TestDeletedRecordEndsTheHolderFirst(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc := join(t, s, "a", mutex), join(t, s, "b", mutex), s.Connect()
		held := a.acquire(t, "x")
		natstest.Remove(t, nc, subjectOf("x"))
		release(t, successor(t, held, 2*ttl, b.enqueue(t, "x")))
		if cause := context.Cause(held.Context()); !errors.Is(cause, lock.ErrLost) {
			t.Errorf("the cause is %v, want ErrLost", cause)
		}
		release(t, held)
		time.Sleep(ttl)
		if left := stored(t, nc, stream, allLocks); len(left) > 0 {
			t.Errorf("the bucket still has %v", left)
		}
	})
}
