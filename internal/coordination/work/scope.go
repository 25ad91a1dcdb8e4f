// Package work passes two different requests to the code that a user runs under a lease.
//
//   - "Finish" cancels the work's context. It follows a signal, a planned move or the node's Leave. The lease is kept
//     until the work has returned.
//   - "Stop" also cancels the context that [Held] returns. The lease is ending, so a successor may soon start.
//
// One context cannot carry both, because only its first cancellation is visible. So the second context is a value in
// the first.
//
// A handler or a job ends by itself, so [Tracker.Linger] delays its request to finish, and an
// [Outcome] decides whether its nil counts. Every call that runs one uses these two.
//
// Go cannot stop a function that ignores a request, so a [Watchdog] reports it.
package work

import (
	"cmp"
	"context"
)

type (
	heldKey      struct{}
	finishingKey struct{}
)

// Held implements fabric.Held.
func Held(ctx context.Context) context.Context {
	held := heldIn(ctx)
	if held == nil {
		return ctx
	}
	return heldContext{held, context.WithoutCancel(ctx), cmp.Or(Finishing(ctx), ctx.Done())}
}

// Finishing returns the Done channel of the context from which [Held] has made ctx, or one of its
// parents. It is closed when the work is asked to finish. For any other context it is nil.
func Finishing(ctx context.Context) <-chan struct{} {
	done, _ := ctx.Value(finishingKey{}).(<-chan struct{})
	return done
}

// With returns a context like ctx for which [Held] ends with held. If held is nil, Held returns its argument.
func With(ctx, held context.Context) context.Context { return context.WithValue(ctx, heldKey{}, held) }

func heldIn(ctx context.Context) context.Context {
	held, _ := ctx.Value(heldKey{}).(context.Context)
	return held
}

// A heldContext combines the cancellation of one context with the values of another.
type heldContext struct {
	context.Context
	values    context.Context // it is never canceled
	finishing <-chan struct{}
}

// Value falls back to the embedded context, because context.Cause finds the cause through Value.
func (c heldContext) Value(key any) any {
	if key == (finishingKey{}) {
		return c.finishing
	}
	if v := c.values.Value(key); v != nil {
		return v
	}
	return c.Context.Value(key)
}

// A Scope is the pair of contexts of one piece of work. Its owner must call [Scope.Stop] when the work has returned.
type Scope struct {
	ctx, held             context.Context
	cancelCtx, cancelHeld context.CancelCauseFunc
}

// New returns a Scope whose context is a child of parent. So the end of parent asks the work to finish, but does not
// stop it.
func New(parent context.Context) *Scope { return newScope(parent, context.WithoutCancel(parent)) }

// Child returns a Scope that gets both requests of s.
func (s *Scope) Child() *Scope { return newScope(s.ctx, s.held) }

func newScope(parent, heldParent context.Context) *Scope {
	s := new(Scope)
	s.held, s.cancelHeld = context.WithCancelCause(heldParent)
	s.ctx, s.cancelCtx = context.WithCancelCause(With(parent, s.held))
	return s
}

// Context returns the context that the work gets.
func (s *Scope) Context() context.Context { return s.ctx }

// Finish asks the work to finish.
func (s *Scope) Finish(cause error) { s.cancelCtx(cause) }

// Stop tells the work that it must stop now, even if it was asked to finish before.
func (s *Scope) Stop(cause error) {
	s.cancelCtx(cause)
	s.cancelHeld(cause)
}

// StopCause returns the cause of the first call of Stop, or nil.
func (s *Scope) StopCause() error { return context.Cause(s.held) }

// Follow passes both requests of ctx on to s. It passes on a stop only once ctx itself has ended. A caller that has
// detached ctx with context.WithoutCancel wants the work to outlive the lease from which ctx came.
//
// If ctx outlives s, call unfollow to free what Follow has registered with it.
func (s *Scope) Follow(ctx context.Context) (unfollow func() bool) {
	return context.AfterFunc(ctx, func() {
		s.Finish(context.Cause(ctx))
		if held := heldIn(ctx); held != nil {
			select {
			case <-held.Done():
				s.Stop(context.Cause(held))
			case <-s.held.Done():
			}
		}
	})
}

// Run calls f with a context that is a child of the caller's ctx, and that gets the requests of both ctx and lease. So
// if f works under a lock inside a term, the loss of either stops it.
func Run(ctx, lease context.Context, f func(context.Context) error) error {
	s := New(ctx)
	defer s.Stop(nil)
	defer s.Follow(ctx)()
	defer s.Follow(lease)()
	return f(s.ctx)
}
