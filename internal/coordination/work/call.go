package work

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A Call is one running call of a handler, a job or a step. The function may also work under other
// contexts than its own, such as that of a lock. If the library ends one of those, the Call keeps
// the cause, so that the function's [Outcome] does not take a nil for finished work.
//
// A Call is safe for concurrent use.
type Call struct {
	outcome  *Outcome
	returned chan struct{} // closed by Outcome.Of
	held     atomic.Bool   // the function has called fabric.Held

	mu          sync.Mutex // guards the fields below
	finishCause error      // does not count if the function has chosen Held
	stopCause   error
}

// CallIn returns the Call of the innermost handler, job or step to which ctx belongs and that is
// still running, or nil.
func CallIn(ctx context.Context) *Call {
	o := outcomeIn(ctx)
	if o == nil {
		return nil
	}
	if call := o.runningCall(); call != nil {
		return call
	}
	return CallIn(o.Context)
}

func (c *Call) hasReturned() bool {
	select {
	case <-c.returned:
		return true
	default:
		return false
	}
}

// Err returns the error that would replace a nil of the function now, because a part of its work
// was interrupted. It returns nil for a nil Call.
func (c *Call) Err() error {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopCause != nil || c.held.Load() {
		return c.stopCause
	}
	return c.finishCause
}

// LingerInCall delays the request to finish for a part of call's work, whose context is part. It
// waits for FinishTimeout, but no longer than the function runs and both contexts are live. If the
// function is still working then, its nil is replaced by cause. The caller must cancel part next.
// A nil call gets no time.
func (t *Tracker) LingerInCall(call *Call, part context.Context, cause error) {
	if call == nil {
		return
	}

	timer := time.NewTimer(t.finishTimeout)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.overdue:
	case <-call.outcome.Done():
	case <-call.returned:
	case <-part.Done():
	}

	// A part that has ended already had another reason.
	if part.Err() == nil && !call.hasReturned() {
		call.mu.Lock()
		defer call.mu.Unlock()
		call.finishCause = cause
	}
}

// UnderLease returns the context for one call of a handler that needs a lease. The context gets
// both requests of ctx, and is told to stop when lease ends. The handler's nil then does not count.
// Call done when the handler has returned, and before its result is judged.
func UnderLease(ctx, lease context.Context) (_ context.Context, done func()) {
	s := newScope(ctx, Held(ctx))
	unfollow := context.AfterFunc(lease, func() { s.Stop(context.Cause(lease)) })

	return s.ctx, func() {
		unfollow()
		s.Stop(nil)
		if lease.Err() == nil {
			return
		}
		if call := CallIn(ctx); call != nil {
			call.mu.Lock()
			defer call.mu.Unlock()
			call.stopCause = context.Cause(lease)
		}
	}
}
