package publish

import (
	"context"
	"errors"
	"time"
)

const (
	// maxTurnWait limits the wait at a receiver that takes only the messages of other senders. A
	// link's turn need not come: Fast messages can keep the inbox full, and smaller messages can
	// overtake a large one.
	maxTurnWait = time.Minute
	// turnProbeInterval is the longest time between the probes of a link with a waiting caller.
	// Only the answer to a probe says that the receiver is busy, so with a longer interval a slow
	// handler would look hung.
	turnProbeInterval = time.Second
)

// A turnWait times a link's wait at a receiver that says wire.CodeBusy. Each such answer restarts
// the timeouts of Standard senders and of flushes, for up to maxTurnWait without progress on the
// link itself. Requests keep their timeouts. A turnWait does no I/O and reads no clock.
type turnWait struct {
	began    time.Time // of the first such answer since the link's last progress; or zero
	extended time.Time // of the last such answer that has counted; or zero
}

// extend records that the receiver is busy, and reports whether that restarts the timeouts.
func (w *turnWait) extend(now time.Time) bool {
	if w.began.IsZero() {
		w.began = now
	}
	if now.Sub(w.began) >= maxTurnWait {
		return false
	}
	w.extended = now
	return true
}

// end records progress on the link.
func (w *turnWait) end() { w.began = time.Time{} }

// handleBusy handles an ack that says wire.CodeBusy, and has no progress. The caller holds l.mu.
func (l *Link) handleBusy(now time.Time) {
	waits := !l.idle() || !l.standard.blockedSince.IsZero()
	forInbox := l.dest.requester == ""
	if !waits || !forInbox || !l.turn.extend(now) {
		return
	}

	l.standard.ackedAt = now
	l.standard.blockedSince = time.Time{}
	if l.waiters > 0 {
		l.standard.blockedSince = now
	}
}

// awaitsTurn reports whether err is only the timeout of a wait that a busy receiver has extended
// meanwhile. The caller holds l.mu.
func (l *Link) awaitsTurn(ctx context.Context, err error) bool {
	timedOut := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	return timedOut && time.Since(l.turn.extended) < l.pub.cfg.Timeout
}
