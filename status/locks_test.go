package status_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

// The summary counts all locks, but lists only the busiest, and no metric has a lock's name. A released lock leaves nothing.
func TestLocks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a", "b")
		a, b := natstest.Must(lock.New(c.members["a"], lock.Config{}))(t), natstest.Must(lock.New(c.members["b"], lock.Config{}))(t)
		var held []*lock.Lock
		for i := range 30 {
			held = append(held, natstest.Must(a.Acquire(t.Context(), fmt.Sprint("order ", i)))(t))
		}
		waiter := natstest.Go(func() *lock.Lock { return natstest.Must(b.Acquire(t.Context(), "order 27"))(t) })
		time.Sleep(time.Second)

		f := c.read(c.connectionOnlyConfig())
		if l := f.Locks; l.Names != 30 || l.Held != 30 || l.Waiting != 1 || len(l.Busiest) != 20 || len(f.Problems) > 0 {
			t.Fatalf("the locks are %s, and the problems %s", text(t, l), text(t, f.Problems))
		}
		if l := f.Locks.Busiest[0]; l.Name != "order 27" || l.Holders[0].PID != "a" || text(t, l.Next) != `["b"]` {
			t.Errorf("the busiest lock is %s", text(t, l))
		}
		metrics := exposition(t, c.members["a"])
		exports(t, metrics, `natsfabric_lock_holders{fabric="shop/production"} 30`, `natsfabric_lock_waiters{fabric="shop/production"} 1`)
		if strings.Contains(metrics, "order 27") {
			t.Error("a metric has the name of a lock")
		}

		for _, l := range held {
			natstest.Check(t, l.Release(t.Context()))
		}
		natstest.Check(t, (<-waiter).Release(t.Context()))
		if got, want := text(t, c.read(c.connectionOnlyConfig()).Locks), `{"names":0,"held":0,"waiting":0,"busiest":[]}`; got != want {
			t.Errorf("after all were released, the locks are %s, want %s", got, want)
		}
	})
}

func TestAllLocksAreListedOnRequest(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		locks := natstest.Must(lock.New(c.members["a"], lock.Config{Limit: 12}))(t)
		for i := range 1100 {
			natstest.Must(locks.Acquire(t.Context(), fmt.Sprint("order ", i)))(t)
		}
		for range 13 {
			go locks.Acquire(t.Context(), "wide")
		}
		time.Sleep(time.Second)
		cfg := c.connectionOnlyConfig()
		cfg.AllLocks = true
		if l := c.read(cfg).Locks; l.Names != 1101 || len(l.Busiest) != 1101 || l.Uncounted != 0 || len(l.Busiest[0].Holders) != 12 {
			t.Errorf("%d of %d locks are listed, %d are uncounted, and the first is %s", len(l.Busiest), l.Names, l.Uncounted, text(t, l.Busiest[0]))
		}
	})
}

// The waiters give up after ten minutes each, but one is always waiting. The name must stay text in the advice.
func TestLockThatKeepsOthersWaiting(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const name = "a\x1b b"
		c := newTestFabric(t, s, "a", "b")
		a, b := natstest.Must(lock.New(c.members["a"], lock.Config{}))(t), natstest.Must(lock.New(c.members["b"], lock.Config{}))(t)
		began, held := time.Now(), natstest.Must(a.Acquire(t.Context(), name))(t)
		problemsAfter := func(d time.Duration) []status.Problem {
			time.Sleep(d)
			return c.read(c.connectionOnlyConfig()).Problems
		}
		wait := func() { go b.Acquire(natstest.Within(t, 10*time.Minute), name) }
		time.Sleep(2 * time.Minute)
		wait()
		time.Sleep(9 * time.Minute)
		wait()
		if got := problemsAfter(5 * time.Minute); len(got) > 0 {
			t.Fatalf("after 16 minutes of holding and 14 of waiting, the problems are %s", text(t, got))
		}
		got := problemsAfter(2 * time.Minute)
		if len(got) != 1 || got[0].Code != status.CodeLockBlocked || got[0].Lock != name || !strings.Contains(got[0].Text, "for 16m, held by a") ||
			!strings.Contains(got[0].Fix, "lock revoke") || strings.Contains(got[0].Text+got[0].Fix+got[0].Next, "\x1b") {
			t.Fatalf("after 16 minutes of waiting, the problems are %s", text(t, got))
		}
		exports(t, exposition(t, c.members["b"]), `natsfabric_lock_longest_wait_seconds{fabric="shop/production"} 420`,
			`natsfabric_lock_waits_total{fabric="shop/production",result="given_up"} 1`, `natsfabric_lock_wait_seconds_total{fabric="shop/production",result="given_up"} 600`)

		if _, err := lock.Revoke(natstest.Within(t, time.Second), c.members["b"], name); err == nil {
			t.Fatal("Revoke has succeeded before the release")
		}
		if got := problemsAfter(0); len(got) != 1 || !strings.HasPrefix(got[0].Fix, "stop a") {
			t.Errorf("after a revocation, the problems are %s", text(t, got))
		}
		var revocations []string
		for e, err := range status.History(t.Context(), began, c.connectionOnlyConfig()) {
			natstest.Check(t, err)
			if e.Type == status.Revoked && e.About(name) {
				revocations = append(revocations, e.Text)
			}
		}
		if got, want := strings.Join(revocations, "; "), `b asked a to release lock "a\x1b b"`; got != want {
			t.Errorf("the history has %q, want %q", got, want)
		}

		go a.Acquire(t.Context(), name)
		time.Sleep(time.Second)
		natstest.Check(t, held.Release(t.Context()))
		if got := problemsAfter(time.Second); len(got) > 0 {
			t.Errorf("with a new holder, the problems are %s", text(t, got))
		}
	})
}
