package lock_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// newReadWrite and withLocks are the recipes of docs/locks.md.

func newReadWrite(node *fabric.Node) (readers, writers *lock.Locker, err error) {
	readers, err = lock.New(node, lock.Config{Limit: lock.MaxLimit})
	if err != nil {
		return nil, nil, err
	}
	writers, err = lock.New(node, lock.Config{Limit: 1})
	return readers, writers, err
}

func withLocks(ctx context.Context, locks *lock.Locker, names []string, f func(context.Context) error) error {
	if len(names) == 0 {
		return f(ctx)
	}
	first := slices.Min(names)
	rest := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == first })
	return locks.Do(ctx, first, func(ctx context.Context, _ *lock.Lock) error {
		return withLocks(ctx, locks, rest, f)
	})
}

func TestReadWriteRecipe(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var readers, writers [2]process
		for i := range 2 {
			p := join(t, s, fmt.Sprint("m", i), mutex)
			r, w, err := newReadWrite(p.node)
			natstest.Check(t, err)
			readers[i], writers[i] = process{r, p.node, p.link}, process{w, p.node, p.link}
		}
		first, second := readers[0].acquire(t, "x"), readers[1].acquire(t, "x")
		writer, lateReader, lateWriter := writers[0].enqueue(t, "x"), readers[1].enqueue(t, "x"), writers[1].enqueue(t, "x")
		wantNoGrant := func(when string) {
			t.Helper()
			time.Sleep(time.Second)
			if len(writer)+len(lateReader)+len(lateWriter) > 0 {
				t.Fatalf("%s, a waiter has got the lock", when)
			}
		}
		release(t, first)
		wantNoGrant("while one reader is left")
		release(t, second)
		writing := successor(t, second, time.Second, writer)
		wantNoGrant("while the writer holds it")
		release(t, writing)
		reading := successor(t, writing, time.Second, lateReader)
		wantNoGrant("while the late reader holds it")
		release(t, reading)
		release(t, successor(t, reading, time.Second, lateWriter))
	})
}

func TestReaderWaitsBehindAWriterWhoseNodeReads(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		shared := lock.Config{Limit: lock.MaxLimit}
		a, b := join(t, s, "a", shared), join(t, s, "b", shared)
		writers := process{Locker: natstest.Must(lock.New(a.node, mutex))(t), node: a.node}

		first, second := a.acquire(t, "x"), a.acquire(t, "x")
		writer, lateReader := writers.enqueue(t, "x"), b.enqueue(t, "x")
		time.Sleep(time.Second)
		if len(lateReader) > 0 {
			t.Fatal("a later reader has overtaken the writer")
		}

		release(t, first)
		release(t, second)
		writing := successor(t, second, time.Second, writer)
		release(t, writing)
		release(t, successor(t, writing, time.Second, lateReader))
	})
}

// The callers name the accounts in any order, and sometimes twice.
func TestSeveralNamesRecipe(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		users := map[string]*atomic.Int32{"a": {}, "b": {}, "c": {}}
		accounts := []string{"a", "b", "c"}
		ctx := natstest.Within(t, time.Minute) // a deadlock would last until then
		var wg sync.WaitGroup
		for i := range 3 {
			p := join(t, s, fmt.Sprint("m", i), mutex)
			wg.Go(func() {
				for range 20 {
					names := []string{accounts[rand.N(3)], accounts[rand.N(3)]}
					err := withLocks(ctx, p.Locker, names, func(context.Context) error {
						for _, name := range slices.Compact(names) {
							defer users[name].Add(-1)
							if users[name].Add(1) != 1 {
								t.Errorf("%s has two users", name)
							}
						}
						time.Sleep(10 * time.Millisecond)
						return nil
					})
					if err != nil {
						t.Errorf("withLocks(%q) = %v", names, err)
						return
					}
				}
			})
		}
		wg.Wait()
	})
}
