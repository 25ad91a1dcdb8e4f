package lease

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A Hold is one uninterrupted period in which a session's lease is valid. It ends permanently at the
// deadline of the last acknowledged renewal, when the incarnation is known to be over, or when the session
// leaves. All grants under the hold end with it.
type Hold struct {
	Incarnation uint64

	base  context.Context // the parent of the hold's contexts; it never ends
	clock Clock
	lease time.Duration
	sent  atomic.Pointer[Instant] // the time just before the last acknowledged renewal was sent
	ended atomic.Bool
	// renewErr is why the last renewal failed. It is nil if that renewal was acknowledged or is in flight.
	renewErr atomic.Pointer[error]

	mu     sync.Mutex // guards the fields below
	cause  error
	timers map[time.Duration]*deadlineTimer // by grace
}

// A deadlineTimer cancels a context a given grace before the hold's deadline.
type deadlineTimer struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

func newHold(ctx context.Context, incarnation uint64, lease time.Duration, clock Clock, sent Instant) *Hold {
	h := &Hold{
		Incarnation: incarnation, base: context.WithoutCancel(ctx), clock: clock, lease: lease,
		timers: map[time.Duration]*deadlineTimer{},
	}
	h.sent.Store(&sent)
	return h
}

// Valid reads the clock, and reports whether the hold stays valid for at least grace. The caller may be
// paused between this check and its action, so it must still use a fencing token.
func (h *Hold) Valid(grace time.Duration) bool {
	return !h.ended.Load() && h.timeLeft(grace) > 0
}

// TimeLeft returns how long the hold stays valid without another renewal, or 0 if it has ended.
func (h *Hold) TimeLeft() time.Duration {
	if h.ended.Load() {
		return 0
	}
	return max(h.timeLeft(0), 0)
}

func (h *Hold) timeLeft(grace time.Duration) time.Duration {
	return validFor(h.lease) - grace - h.clock.Since(*h.sent.Load())
}

// hasDeadlineBetween reports whether, without a renewal, one of the hold's contexts ends between
// earliest and latest from now.
func (h *Hold) hasDeadlineBetween(earliest, latest time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for grace := range h.timers {
		if left := h.timeLeft(grace); earliest < left && left < latest {
			return true
		}
	}
	return false
}

// Context returns a context that ends grace before the hold ends. Its cause is why the hold ends.
func (h *Hold) Context(grace time.Duration) context.Context {
	h.mu.Lock()
	defer h.mu.Unlock()
	f, ok := h.timers[grace]
	if !ok {
		f = new(deadlineTimer)
		f.ctx, f.cancel = context.WithCancelCause(h.base)
		h.timers[grace] = f
		if h.ended.Load() {
			f.cancel(h.cause)
			return f.ctx
		}
		f.timer = time.AfterFunc(h.timeLeft(grace), func() { h.onTimer(f, grace) })
	}
	return f.ctx
}

// onTimer cancels the context of f. If a renewal has moved the deadline since the timer was set, it resets
// the timer instead.
func (h *Hold) onTimer(f *deadlineTimer, grace time.Duration) {
	if left := h.timeLeft(grace); left > 0 && !h.ended.Load() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if !h.ended.Load() {
			f.timer.Reset(left)
		}
		return
	}
	if grace == 0 {
		h.end(h.lapseCause())
		return
	}
	h.mu.Lock()
	delete(h.timers, grace) // if the hold is renewed, later grants need a new timer
	h.mu.Unlock()
	f.cancel(h.lapseCause())
}

// lapseCause returns the cause for a hold that has reached its deadline.
func (h *Hold) lapseCause() error {
	cause := new(lapseError)
	if why := h.renewErr.Load(); why != nil {
		cause.renewErr = *why
	}
	if _, step := h.clock.measure(*h.sent.Load()); step > safetyMargin(h.lease) {
		cause.clockStep = step
	}
	return cause
}

// renew extends the hold after an acknowledged renewal. sent is the time just before that renewal was sent.
// It returns false if the hold had already ended, in which case the session needs a new hold.
func (h *Hold) renew(sent Instant) bool {
	if !h.Valid(0) {
		h.end(h.lapseCause())
		return false
	}
	h.renewErr.Store(nil)
	h.sent.Store(&sent)
	h.mu.Lock()
	defer h.mu.Unlock()
	for grace, f := range h.timers {
		if f.timer != nil && f.timer.Stop() { // so an idle process does not wake up at the old deadline
			f.timer.Reset(h.timeLeft(grace))
		}
	}
	return true
}

// end ends the hold permanently. Valid returns false before any context is canceled.
func (h *Hold) end(cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended.Swap(true) {
		return
	}
	h.cause = cause
	for _, f := range h.timers {
		if f.timer != nil {
			f.timer.Stop()
		}
		f.cancel(cause)
	}
}
