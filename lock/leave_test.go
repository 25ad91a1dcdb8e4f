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

// The handler watches only the lock's context, and has no error to report.
func TestLeaveGivesTheLockOfAHandlerTime(t *testing.T) {
	for name, underLock := range map[string]func(context.Context, process, func(*lock.Lock)) error{
		"Acquire": func(ctx context.Context, p process, f func(*lock.Lock)) error {
			held, err := p.Acquire(ctx, "x")
			if err == nil {
				f(held)
				_ = held.Release(ctx)
			}
			return err
		},
		"Do": func(ctx context.Context, p process, f func(*lock.Lock)) error {
			err := p.Do(ctx, "x", func(_ context.Context, held *lock.Lock) error { f(held); return nil })
			if !errors.Is(err, fabric.ErrClosed) {
				t.Errorf("Do = %v, want ErrClosed", err)
			}
			return nil
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, client := join(t, s, "a", mutex), join(t, s, "client", mutex)
			told := make(chan time.Time, 1)
			go a.node.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				return nil, underLock(ctx, a, func(held *lock.Lock) {
					<-held.Context().Done()
					told <- time.Now()
				})
			})
			result := natstest.Go(func() error {
				_, err := client.node.Request(natstest.Within(t, time.Minute), "a", nil)
				return err
			})
			time.Sleep(time.Second)

			began := time.Now()
			natstest.Check(t, a.node.Leave(t.Context()))

			if got := (<-told).Sub(began); got != fabric.DefaultFinishTimeout {
				t.Errorf("the lock's context has ended after %v, want %v", got, fabric.DefaultFinishTimeout)
			}
			if _, failed := errors.AsType[*fabric.RemoteError](<-result); !failed {
				t.Error("the requester has not got the handler's failure")
			}
		})
	}
}

func TestLockThatOutlivesItsHandlerDelaysNoLeave(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", mutex)
		go a.node.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
			_, err := a.Acquire(ctx, "x")
			return nil, err
		})
		natstest.Must(a.node.Request(t.Context(), "a", nil))(t)

		began := time.Now()
		natstest.Check(t, a.node.Leave(t.Context()))

		if took := time.Since(began); took > time.Second {
			t.Errorf("Leave took %v, want at most 1s", took)
		}
	})
}
