package lock_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

func TestLeaveGivesAnUnreleasedLockItsGrace(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", lock.Config{Grace: time.Second}), join(t, s, "b", mutex)
		held := a.acquire(t, "x")
		own := []<-chan *lock.Lock{a.enqueue(t, "x"), a.enqueue(t, "x")}
		other := b.enqueue(t, "x")
		left := natstest.Go(func() error { return a.node.Leave(t.Context()) })
		time.Sleep(990 * time.Millisecond)
		if cause := context.Cause(held.Context()); !errors.Is(cause, fabric.ErrClosed) || <-own[0] != nil || <-own[1] != nil || len(other)+len(left) > 0 {
			t.Fatalf("within the grace, the cause is %v, with %d new holders and %d results of Leave", cause, len(other), len(left))
		}
		release(t, successor(t, held, 20*time.Millisecond, other))
		natstest.Check(t, <-left)
		release(t, held)
		for _, acquire := range []func(context.Context, string) (*lock.Lock, error){a.Acquire, a.TryAcquire} {
			if _, err := acquire(t.Context(), "x"); !errors.Is(err, fabric.ErrClosed) {
				t.Errorf("after Leave, the error is %v, want ErrClosed", err)
			}
		}
	})
}

func TestLeaveWaitsForDo(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		var left <-chan error
		natstest.Check(t, a.Do(t.Context(), "x", func(ctx context.Context, _ *lock.Lock) error {
			waiter := b.enqueue(t, "x")
			left = natstest.Go(func() error { return a.node.Leave(t.Context()) })
			<-ctx.Done()
			time.Sleep(3 * ttl)
			if len(waiter)+len(left) > 0 {
				t.Error("Leave has passed the lock on while the function was running")
			}
			return nil
		}))
		natstest.Check(t, natstest.AwaitWithin(t, time.Second, "Leave", left))
	})
}

// Two goroutines call Leave, each from inside nested calls of Do and with the context that Leave cancels.
func TestLeaveInsideDo(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mutex), join(t, s, "b", mutex)
		began := time.Now()
		var wg sync.WaitGroup
		for _, name := range []string{"x", "y"} {
			wg.Go(func() {
				err := a.Do(t.Context(), name, func(ctx context.Context, _ *lock.Lock) error {
					return a.Do(ctx, name+"/inner", func(ctx context.Context, _ *lock.Lock) error {
						time.Sleep(time.Second)
						return a.node.Leave(ctx)
					})
				})
				if err != nil {
					t.Errorf("Do = %v", err)
				}
			})
		}
		wg.Wait()
		if took := time.Since(began); took > 1100*time.Millisecond {
			t.Errorf("Do returned after %v", took)
		}
		b.wantFree(t, "x")
		b.wantFree(t, "y/inner")
	})
}

func TestLeaveWithoutAServerTakesBoundedTime(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", mutex)
		held := a.acquire(t, "x")
		a.link.Sever()
		released := natstest.Go(func() error { return held.Release(t.Context()) })
		natstest.AwaitWithin(t, 2*ttl, "Leave", natstest.Go(func() error { return a.node.Leave(t.Context()) }))
		if err := <-released; !errors.Is(err, fabric.ErrClosed) {
			t.Errorf("Release = %v, want ErrClosed", err)
		}
	})
}
