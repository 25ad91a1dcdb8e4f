package publish

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// Tick does what is due for the link. life is the receiver's incarnation, 0 if the receiver is in no view. waits says
// whether the link waits for its receiver. If it does not, the caller need call Attend only once in streamProbe. If
// doubtful is true, the caller finds out what became of the receiver, and may end the link with Fail.
func (l *Link) Tick(now time.Time, incarnation uint64) (waits, suspect bool, why Suspicion) {
	if l.oversized.Load() {
		l.fail(fmt.Errorf("%w: %w for the server now", errdefs.ErrUnknownOutcome, errdefs.ErrTooLarge), !l.IsStream())
		return false, false, why
	}
	if !l.IsStream() && l.retireIfStale(incarnation, func() time.Time { return now }) {
		l.pub.links.remove(l) // the next message begins another link
		return false, false, why
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil || l.idle() {
		if l.isOpenStream() && !now.Before(l.timer.due) {
			l.timer.due = now.Add(streamKeepaliveInterval) // the reader must know that the writer is still there
			l.sendProbe()
		}
		return false, false, why
	}
	reached := l.mayHaveReceived()
	probeDue, suspect, why := l.timer.check(now)
	if probeDue {
		l.sendProbe()
	}
	why.Responded, why.MayHaveReceived = l.responded, reached
	return true, suspect, why
}

// retireIfStale ends a link that nobody uses, if another process has taken the receiver's PID, or if the receiver
// may soon forget the link. It returns true if another link must take its place. It calls clock only if
// nobody uses the link: replaced is called before each message, and reading the clock is slow.
func (l *Link) retireIfStale(incarnation uint64, clock func() time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return l.retryOnNewLink
	}
	if l.incarnation == 0 {
		l.incarnation = incarnation // the link began before the receiver was in the view
	}
	if !l.win.Idle() || l.waiters > 0 || len(l.largeSem) > 0 {
		return false
	}
	restarted := incarnation != 0 && l.incarnation != 0 && incarnation != l.incarnation
	if !restarted && (!l.started || elapsed(l.timer.due, clock()) < wire.LinkIdleTimeout/2) {
		return false
	}
	l.err, l.retryOnNewLink = ErrLinkReplaced, true
	close(l.progress)
	return true
}

// elapsed returns how much time has passed since then, including the time for which the machine was suspended: the
// monotonic clock leaves that out, and the wall clock does not. If somebody sets the wall clock forward, passed returns
// too much. Then an unused link is replaced early, which does no harm.
func elapsed(then, now time.Time) time.Duration {
	return max(now.Sub(then), now.Round(0).Sub(then.Round(0)))
}

// isOpenStream reports whether the link has a stream that has begun and not ended. The caller holds l.mu.
func (l *Link) isOpenStream() bool { return l.err == nil && l.IsStream() && l.started }

// probeNow makes the link ask at once, if it waits for its receiver. The writer of a stream shows that it is there.
func (l *Link) probeNow(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && !l.idle() || l.isOpenStream() {
		l.timer = newProbeTimer(now)
		l.sendProbe()
	}
}

// Fail ends the link. It tells Config.Failed of each message that was under way.
func (l *Link) Fail(err error) { l.fail(err, false) }

// fail does what Fail does. If renew is true, messages that were not sent go on another link.
func (l *Link) fail(err error, retryOnNewLink bool) {
	l.pub.links.detach(l)
	defer l.pub.links.remove(l) // after the calls of Failed, because Publisher.Settled has to wait for them
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	l.err, l.retryOnNewLink = err, retryOnNewLink
	l.stopped.Store(true)
	close(l.progress)
	if l.IsStream() {
		return // its writer gets the error from its own call, and may ask how much was accepted
	}
	for _, p := range l.unackedMessages() { // mu is held, so that Settled returns only after these calls
		l.pub.cfg.OnFailure(Failure{To: l.dest.PID, Kind: p.kind, ID: p.id, Secret: p.secret, Err: err})
	}
	l.unacked, l.unackedLarge = nil, nil
}

// Err returns why the link failed, or nil.
func (l *Link) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// AwaitAcked waits until everything that was sent before the call is acknowledged, or until the link has failed.
func (l *Link) AwaitAcked(ctx context.Context) error { return l.awaitAcked(ctx, 0) }

// awaitAcked is Settled with the patience of await.
func (l *Link) awaitAcked(ctx context.Context, timeout time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for last := l.win.Next() - 1; l.err == nil && l.win.Acked() < last; {
		if err := l.awaitProgress(ctx, timeout); err != nil {
			return fmt.Errorf("%s has not acknowledged everything: %w", l.dest.PID, err)
		}
	}
	return nil // Config.Failed was told of each message that failed
}

// Remove removes a stream that has ended from the publisher.
func (l *Link) Remove() { l.pub.links.remove(l) }

// Abandon aborts a stream, and returns at once. The reader is told as soon as the window has room, and then
// the link ends. If that takes longer than wire.LinkStall, the reader is not told: it gives up because it
// hears nothing.
func (l *Link) Abandon() {
	l.mu.Lock()
	known := l.started && l.err == nil
	l.mu.Unlock()
	if !known || !l.pub.cfg.Go(func() {
		defer l.Fail(errdefs.ErrStreamAborted)
		ctx, cancel := context.WithTimeout(l.pub.ctx, wire.LinkStallTimeout)
		defer cancel()
		if l.send(ctx, &wire.Item{Kind: wire.KindPart}, nil, 0) == nil {
			_ = l.AwaitAcked(ctx) // nobody is there to be told
		}
	}) {
		l.Fail(errdefs.ErrStreamAborted)
	}
}
