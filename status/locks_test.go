package status_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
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
