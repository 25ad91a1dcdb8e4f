package lock_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// operator returns a passive node, as fabric-node lock revoke has.
func operator(t *testing.T, s *natstest.Server) *fabric.Node {
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "ops", Passive: true, NATS: s.Link().Options()}))(t)
	t.Cleanup(func() { node.Leave(natstest.Within(t, time.Second)) })
	return node
}

// revoke starts a Revoke of the lock x.
func revoke(t *testing.T, node *fabric.Node, timeout time.Duration) <-chan error {
	ctx := natstest.Within(t, timeout)
	return natstest.Go(func() error { _, err := lock.Revoke(ctx, node, "x"); return err })
}

// afterRevoke is [context.AfterFunc] for the lock's context, and closes the channel when f has
// returned. Revoke can see a release before Release returns, so a test must wait for both.
func afterRevoke(held *lock.Lock, f func()) <-chan struct{} {
	done := make(chan struct{})
	context.AfterFunc(held.Context(), func() {
		defer close(done)
		f()
	})
	return done
}

func wantRevokeError(t *testing.T, err error, pid fabric.PID, reason lock.RevokeFailure) {
	t.Helper()
	if e, ok := errors.AsType[*lock.RevokeError](err); !ok || e.Holder.PID != pid || e.Reason != reason || e.Holder.Host == "" {
		t.Fatalf("Revoke = %v, want %s for %s, with its host", err, reason, pid)
	}
}

func TestRevokeLetsDoFinish(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, ops := join(t, s, "a", mutex), join(t, s, "b", mutex), operator(t, s)
		var waiter <-chan *lock.Lock
		var revoked <-chan error
		err := a.Do(t.Context(), "x", func(ctx context.Context, _ *lock.Lock) error {
			waiter, revoked = b.enqueue(t, "x"), revoke(t, ops, time.Minute)
			natstest.AwaitWithin(t, time.Millisecond, "the request to finish", ctx.Done())
			time.Sleep(3 * ttl)
			if cause := context.Cause(ctx); !errors.Is(cause, lock.ErrRevoked) || fabric.Held(ctx).Err() != nil || len(waiter)+len(revoked) > 0 {
				t.Errorf("while finishing, the cause is %v, Held has %v, and %d calls have returned", cause, fabric.Held(ctx).Err(), len(waiter)+len(revoked))
			}
			if info := natstest.Must(lock.Inspect(t.Context(), ops, "x"))(t); !info.Holders[0].Revoked {
				t.Errorf("Inspect = %+v, want a revoked holder", info)
			}
			return ctx.Err()
		})
		if !errors.Is(err, lock.ErrRevoked) || errors.Is(err, lock.ErrLost) {
			t.Errorf("Do = %v, want ErrRevoked", err)
		}
		natstest.Check(t, natstest.AwaitWithin(t, time.Second, "Revoke", revoked))
		next := natstest.AwaitWithin(t, time.Second, "the waiter", waiter)
		time.Sleep(ttl)
		if info := natstest.Must(lock.Inspect(t.Context(), ops, "x"))(t); !next.Valid() || info.Holders[0].Revoked {
			t.Errorf("the revocation has reached the next holder: %+v", info)
		}
		release(t, next)
		if err := <-revoke(t, ops, time.Minute); !errors.Is(err, lock.ErrNotHeld) {
			t.Errorf("Revoke of a free lock = %v, want ErrNotHeld", err)
		}
		time.Sleep(time.Second)
		natstest.Check(t, a.node.Leave(t.Context()))
		natstest.Check(t, b.node.Leave(t.Context()))
		time.Sleep(time.Hour)
		if left := stored(t, s.Connect(), stream, keyPrefix+"n.>"); len(left) > 0 {
			t.Errorf("an hour later, the bucket has %v", left)
		}
	})
}

// One of the holders is in the node that revokes.
func TestRevokeAsksAllHoldersOfASemaphore(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", lock.Config{Limit: 3}), join(t, s, "b", lock.Config{Limit: 3})
		var releases []<-chan struct{}
		for _, held := range []*lock.Lock{a.acquire(t, "x"), b.acquire(t, "x"), b.acquire(t, "x")} {
			releases = append(releases, afterRevoke(held, func() { release(t, held) }))
		}
		if holders, err := lock.Revoke(natstest.Within(t, time.Second), a.node, "x"); err != nil || len(holders) != 3 {
			t.Errorf("Revoke = %+v, %v, want three holders", holders, err)
		}
		for _, released := range releases {
			natstest.Await(t, "the release", released)
		}
	})
}

func TestRevokeNeverTakesTheLockAway(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, ops := join(t, s, "a", mutex), join(t, s, "b", mutex), operator(t, s)
		held, waiter := a.acquire(t, "x"), b.enqueue(t, "x")

		stop := s.Intercept("fab.c.production.y.lock-a.ops", func([]byte) []byte { return nil })
		wantRevokeError(t, natstest.AwaitWithin(t, 4*time.Second, "Revoke", revoke(t, ops, time.Minute)), "a", lock.NoReply)
		stop()

		err := <-revoke(t, ops, 2*ttl)
		wantRevokeError(t, err, "a", lock.StillHolding)
		if !errors.Is(err, context.DeadlineExceeded) || len(waiter) > 0 || fabric.Held(held.Context()).Err() != nil {
			t.Fatalf("Revoke = %v, with %d further holders; Held has %v", err, len(waiter), fabric.Held(held.Context()).Err())
		}

		// The holder loses its lease while it is finishing, and must then be told to stop.
		revoked := revoke(t, ops, time.Minute)
		time.Sleep(time.Second)
		a.link.Cut()
		release(t, successor(t, held, 2*ttl, waiter))
		if cause := context.Cause(fabric.Held(held.Context())); !errors.Is(cause, lock.ErrLost) {
			t.Errorf("Held has the cause %v, want ErrLost", cause)
		}
		natstest.Check(t, natstest.AwaitWithin(t, time.Second, "Revoke", revoked))
	})
}

func TestRevokeOutlastsAnOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, ops := join(t, s, "a", mutex, leaseOf(time.Minute)), operator(t, s)
		held := a.acquire(t, "x")
		released := afterRevoke(held, func() { time.Sleep(time.Second); s.Stop(); time.Sleep(ttl); s.Start(); release(t, held) })
		s.Stop()
		revoked := revoke(t, ops, time.Minute)
		time.Sleep(ttl)
		s.Start()
		natstest.Check(t, <-revoked)
		natstest.Await(t, "the release", released)
		if cause := context.Cause(held.Context()); !errors.Is(cause, lock.ErrRevoked) {
			t.Errorf("the cause is %v, want ErrRevoked", cause)
		}
	})
}

func TestSignalWithoutARecordRevokesNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, ops := join(t, s, "a", mutex), operator(t, s)
		held := a.acquire(t, "x")
		natstest.Check(t, inside.Host(ops).Signals.Signal("lock-a", []byte(lockrecord.Key("x")+" revoke")))
		time.Sleep(time.Second)
		if !held.Valid() {
			t.Errorf("the lock has ended: %v", context.Cause(held.Context()))
		}
	})
}

// The function watches its context, and has no error to report.
func TestRevokeFollowsTheRuleInAHandler(t *testing.T) {
	const limit = fabric.DefaultFinishTimeout
	for _, tt := range []struct {
		name           string
		work, wantTime time.Duration
		underHeld      bool
		want           error
	}{
		{name: "short work finishes", work: limit / 2, wantTime: limit / 2},
		{name: "long work is interrupted", work: 2 * limit, wantTime: limit, want: lock.ErrRevoked},
		{name: "long work under Held finishes", work: 2 * limit, wantTime: 2 * limit, underHeld: true},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			a, client, ops := join(t, s, "a", mutex), join(t, s, "client", mutex), operator(t, s)
			revoked := make(chan (<-chan error), 1)
			go a.node.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				err := a.Do(ctx, "x", func(ctx context.Context, _ *lock.Lock) error {
					if tt.underHeld {
						ctx = fabric.Held(ctx)
					}
					began := time.Now()
					revoked <- revoke(t, ops, time.Minute)
					select {
					case <-ctx.Done():
					case <-time.After(tt.work):
					}
					if got := time.Since(began).Round(time.Second / 2); got != tt.wantTime {
						t.Errorf("the function has worked for %v, want %v", got, tt.wantTime)
					}
					return nil
				})
				if !errors.Is(err, tt.want) {
					t.Errorf("Do = %v, want %v", err, tt.want)
				}
				return nil, nil
			})

			_, err := client.node.Request(natstest.Within(t, time.Minute), "a", nil)
			if _, failed := errors.AsType[*fabric.RemoteError](err); failed != (tt.want != nil) {
				t.Errorf("Request = %v, want the handler's result %v", err, tt.want)
			}
			natstest.Check(t, <-<-revoked)
		})
	}
}

// The handler only starts the work, which takes its lock when the handler's worker is idle.
func TestLockThatOutlivesItsHandlerIsRevokedLikeAPlainOne(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, client, ops := join(t, s, "a", mutex), join(t, s, "client", mutex), operator(t, s)
		background := make(chan error, 1)
		go a.node.Handle(t.Context(), 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			if string(m.Data) == "start" {
				time.AfterFunc(time.Millisecond, func() {
					background <- a.Do(context.WithoutCancel(ctx), "x", func(ctx context.Context, _ *lock.Lock) error {
						<-ctx.Done()
						return nil
					})
				})
			}
			return nil, nil
		})
		_, err := client.node.Request(t.Context(), "a", []byte("start"))
		natstest.Check(t, err)
		time.Sleep(time.Second)

		began := time.Now()
		natstest.Check(t, <-revoke(t, ops, time.Minute))

		if got := time.Since(began); got > time.Second {
			t.Errorf("Revoke took %v, want less than a second", got)
		}
		if err := <-background; err != nil {
			t.Errorf("Do = %v, want the nil of its function", err)
		}
		if _, err := client.node.Request(t.Context(), "a", []byte("unrelated")); err != nil {
			t.Errorf("the worker's next request: %v, want success", err)
		}
	})
}
