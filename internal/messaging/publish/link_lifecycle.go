package publish

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// Tick runs the link's timers: it sends a probe if one is due, and retires the link if it is stale.
// incarnation is the receiver's, or 0 if the receiver is not in the view.
//
// waits reports whether the link expects an ack. If not, one Tick per streamKeepaliveInterval is enough. If
// suspect is true, the caller should check whether the receiver is gone, and then call Fail.
func (l *Link) Tick(now time.Time, incarnation uint64) (waits, suspect bool, why Suspicion) {
	if l.oversized.Load() {
		l.fail(fmt.Errorf("%w: %w for the server's current max_payload", errdefs.ErrUnknownOutcome, errdefs.ErrTooLarge), !l.IsStream())
		return false, false, why
	}
	if l.isStuck() {
		const hint = "check its log, and that all servers have the same max_payload"
		l.fail(fmt.Errorf("%w: %s responds, but has not accepted a message after %d retransmissions; %s",
			errdefs.ErrUnknownOutcome, l.To(), maxRetransmissions, hint), !l.IsStream())
		return false, false, why
	}
	if !l.IsStream() && l.retireIfStale(incarnation, func() time.Time { return now }) {
		l.pub.links.remove(l) // the next message opens a new link
		return false, false, why
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return false, false, why
	}
	if l.check.due.Load() {
		l.beginCheck(now)
	}
	if l.idle() && !l.IsStream() {
		return false, false, why
	}
	if l.rests(now) {
		l.pub.links.resting.Store(true)
		return false, false, why
	}
	if l.idle() {
		l.tickKeepalive(now)
		// A queued writer goes on below, where unanswered keepalives make the receiver suspect. Otherwise the queued streams
		// to a crashed receiver would fail one after the other.
		if !l.stream.queued {
			if !now.Before(l.timer.due) {
				l.sendProbe()
			}
			return false, false, why
		}
	}
	reached := l.mayHaveReceived()
	probeDue, suspect, why := l.timer.check(now)
	if probeDue {
		l.sendProbe()
	}

	// A passive requester has no claim, so the caller would take it for gone while a part crosses a
	// slow network. Waiting a whole timeout for a frozen one would fail the requests behind it.
	mayBeSlow := l.dest.requester != "" && !why.Bounced && why.SilentFor < l.pub.cfg.Timeout/2
	why.Responded, why.MayHaveReceived = l.responded, reached
	why.OnlyStandard = l.hasOnlyStandard()
	return true, suspect && !mayBeSlow, why
}

// retireIfStale closes an idle link if another process has taken the receiver's PID, or if the receiver may
// soon forget the link. It returns true if a new link must replace this one. A link that is in use
// checks its receiver instead. retireIfStale may run before each message, so it calls clock, which
// is slow, only for an idle link.
func (l *Link) retireIfStale(incarnation uint64, clock func() time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return l.retryOnNewLink
	}

	// A link that was opened before its PID appeared in the view may have reached a predecessor.
	mayHaveRestarted := incarnation != 0 && incarnation != l.incarnation
	if !l.win.Idle() || l.waiters > 0 || len(l.largeSem) > 0 {
		if mayHaveRestarted {
			l.incarnation = incarnation
			l.requestCheck()
		}
		return false
	}

	if !mayHaveRestarted && (!l.started || l.wasUsedRecently(clock())) {
		return false
	}
	l.err, l.retryOnNewLink = ErrLinkReplaced, true
	close(l.progress)
	return true
}

// wasUsedRecently reports whether the receiver will remember the link for some time. A link that
// refuses messages is in use too: a new one would get a new window, and overfill the receiver's
// inbox. The caller holds l.mu.
func (l *Link) wasUsedRecently(now time.Time) bool {
	return min(elapsed(l.timer.due, now), elapsed(l.standard.refusalProbe, now)) < wire.LinkIdleTimeout/2
}

// elapsed returns the time from then to now, including any time for which the machine was suspended. The
// monotonic clock omits that time, so the wall clock is consulted too. If the wall clock is set forward,
// the result is too large, and an idle link is replaced early, which is harmless.
func elapsed(then, now time.Time) time.Duration {
	return max(now.Sub(then), now.Round(0).Sub(then.Round(0)))
}

// probeNow sends a probe immediately if the link expects an ack or is an open stream.
func (l *Link) probeNow(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && !l.idle() || l.isOpenStream() {
		l.markStalled()
		l.timer = newProbeTimer(now)
		l.sendProbe()
	}
}

// Fail closes the link with err, and calls Config.OnFailure for each unacknowledged message.
func (l *Link) Fail(err error) { l.fail(err, false) }

// fail implements Fail. If retryOnNewLink is true, blocked senders get ErrLinkReplaced instead of err.
func (l *Link) fail(err error, retryOnNewLink bool) {
	l.pub.links.detach(l)
	defer l.pub.links.remove(l) // only after the calls of OnFailure, so that Publisher.AwaitAcked waits for them
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	l.err, l.retryOnNewLink = err, retryOnNewLink
	l.stopped.Store(true)
	close(l.progress)
	if l.IsStream() {
		return // the writer gets the error from its own call, and may still call Acknowledged
	}
	for _, p := range l.unackedMessages() { // with mu held, so that AwaitAcked returns only after these calls
		l.pub.cfg.OnFailure(Failure{
			To: l.dest.PID, Kind: p.kind, ID: p.id, Secret: p.secret, Err: err,
			EarlyFor: l.earlyFor[p.first], ReceiverMissing: l.isReceiverMissing(),
			ToGuest: l.hasOnlyStandardToGuest(), Bounced: l.standard.lostMessage,
		})
	}
	l.unacked, l.unackedLarge = nil, nil
}

// Err returns why the link failed, or nil.
func (l *Link) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// AwaitAcked waits until everything that was sent before the call is acknowledged, or until the link fails.
func (l *Link) AwaitAcked(ctx context.Context) error { return l.awaitAcked(ctx, 0, time.Now()) }

// awaitAcked is AwaitAcked with a timeout as for awaitProgress. If only Standard messages are left,
// it waits until Config.Timeout after the last ack of a message, or after since if that is later.
// A busy receiver extends both limits: see turnWait. For a missing receiver, awaitAcked waits only
// until a new probe has bounced, and not at all for one that seems dead.
func (l *Link) awaitAcked(ctx context.Context, timeout time.Duration, since time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && l.isReceiverMissing() { // it may be back, and the next probe may be 2 s away
		l.timer = newProbeTimer(time.Now())
		l.sendProbe()
	}

	for last := l.win.Next() - 1; l.err == nil && l.win.Acked() < last; {
		if l.isReceiverMissing() && (l.timer.bounced || l.seemsDead) {
			return nil
		}
		limit := timeout
		if l.hasOnlyStandard() {
			silent := min(time.Since(since), time.Since(l.standard.ackedAt))
			limit = max(l.pub.cfg.Timeout-silent, time.Nanosecond)
		}
		if err := l.awaitProgress(ctx, limit); err != nil && !l.awaitsTurn(ctx, err) {
			return fmt.Errorf("%s has not acknowledged everything: %w", l.dest.PID, err)
		}
	}
	return nil // if the link failed, Config.OnFailure has reported each message
}
