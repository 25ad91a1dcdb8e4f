package lease

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A Hold is one stretch of time in which a session is held. It ends once: at the deadline of the last
// acknowledged renewal, when the incarnation is known to be over, or when the session leaves. All grants under
// the hold end with it.
type Hold struct {
	Incarnation uint64

	base  context.Context // the parent of the hold's contexts; it never ends
	clock Clock
	lease time.Duration
	sent  atomic.Pointer[Instant] // the time just before the last acknowledged renewal was sent
	ended atomic.Bool
	// trouble is why the last renewal has failed. It is nil if that renewal was acknowledged, or is under way.
	trouble atomic.Pointer[error]

	mu    sync.Mutex // guards the fields below
	cause error
	fuses map[time.Duration]*fuse // by grace
}

// A fuse ends a context a given grace before the hold's own deadline.
type fuse struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

func newHold(ctx context.Context, incarnation uint64, lease time.Duration, clock Clock, sent Instant) *Hold {
	h := &Hold{
		Incarnation: incarnation, base: context.WithoutCancel(ctx), clock: clock, lease: lease,
		fuses: map[time.Duration]*fuse{},
	}
	h.sent.Store(&sent)
	return h
}

// Valid reports whether the hold is valid at this moment, by the clock, and stays valid for another grace. If
// the caller's thread is stopped after this check, the hold may end before the caller acts. So the caller must
// fence what it does.
func (h *Hold) Valid(grace time.Duration) bool {
	return !h.ended.Load() && h.left(grace) > 0
}

// Left returns how long the hold stays valid without another renewal, or 0 if it has ended.
func (h *Hold) Left() time.Duration {
	if h.ended.Load() {
		return 0
	}
	return max(h.left(0), 0)
}

func (h *Hold) left(grace time.Duration) time.Duration {
	return trust(h.lease) - grace - h.clock.Since(*h.sent.Load())
}

// Context returns a context that ends grace before the hold ends. Its cause is why the hold ends.
func (h *Hold) Context(grace time.Duration) context.Context {
	h.mu.Lock()
	defer h.mu.Unlock()
	f, ok := h.fuses[grace]
	if !ok {
		f = new(fuse)
		f.ctx, f.cancel = context.WithCancelCause(h.base)
		h.fuses[grace] = f
		if h.ended.Load() {
			f.cancel(h.cause)
			return f.ctx
		}
		f.timer = time.AfterFunc(h.left(grace), func() { h.burn(f, grace) })
	}
	return f.ctx
}

// burn ends f. If a renewal has moved the deadline since the timer was set, burn sets the timer anew.
func (h *Hold) burn(f *fuse, grace time.Duration) {
	if left := h.left(grace); left > 0 && !h.ended.Load() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if !h.ended.Load() {
			f.timer.Reset(left)
		}
		return
	}
	if grace == 0 {
		h.end(h.lapse())
		return
	}
	h.mu.Lock()
	delete(h.fuses, grace) // if the hold is renewed, later grants need a new fuse
	h.mu.Unlock()
	f.cancel(h.lapse())
}

// lapse returns the cause for an end at the deadline.
func (h *Hold) lapse() error {
	if why := h.trouble.Load(); why != nil {
		return &lapseError{*why}
	}
	return &lapseError{}
}

// renew notes that a renewal was acknowledged. sent is the time just before the renewal was sent. renew
// returns false if the hold had ended before. Then the session needs a new hold.
func (h *Hold) renew(sent Instant) bool {
	if !h.Valid(0) {
		h.end(h.lapse())
		return false
	}
	h.trouble.Store(nil)
	h.sent.Store(&sent)
	h.mu.Lock()
	defer h.mu.Unlock()
	for grace, f := range h.fuses {
		if f.timer != nil && f.timer.Stop() { // so an idle process does not wake up at the old deadline
			f.timer.Reset(h.left(grace))
		}
	}
	return true
}

// end first makes every validity check return false for good, and then ends the contexts.
func (h *Hold) end(cause error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended.Swap(true) {
		return
	}
	h.cause = cause
	for _, f := range h.fuses {
		if f.timer != nil {
			f.timer.Stop()
		}
		f.cancel(cause)
	}
}
