package publish

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// Attend does what is due for the link. life is the receiver's incarnation, 0 if the receiver is in no view. waits says
// whether the link waits for its receiver. If it does not, the caller need call Attend only once in streamProbe. If
// doubtful is true, the caller finds out what became of the receiver, and may end the link with Fail.
func (l *Link) Attend(now time.Time, life uint64) (waits, doubtful bool, d Doubt) {
	if l.unfit.Load() {
		l.fail(fmt.Errorf("%w: %w for the server now", errdefs.ErrUnknownOutcome, errdefs.ErrTooLarge), !l.Stream())
		return false, false, d
	}
	if !l.Stream() && l.replaced(life, func() time.Time { return now }) {
		l.b.links.forget(l) // the next message begins another link
		return false, false, d
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil || l.idle() {
		if l.streams() && !now.Before(l.quiet.due) {
			l.quiet.due = now.Add(streamProbe) // the reader must know that the writer is still there
			l.probe()
		}
		return false, false, d
	}
	reached := l.reached()
	ask, doubtful, d := l.quiet.look(now)
	if ask {
		l.probe()
	}
	d.Heard, d.Reached = l.heard, reached
	return true, doubtful, d
}

// replaced ends a link that nobody uses, if another process has taken the receiver's PID, or if the receiver
// may soon forget the link. It returns true if another link must take its place. It calls clock only if
// nobody uses the link: replaced is called before each message, and reading the clock is slow.
func (l *Link) replaced(life uint64, clock func() time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return l.renew
	}
	if l.life == 0 {
		l.life = life // the link began before the receiver was in the view
	}
	if !l.win.Idle() || l.waiting > 0 || len(l.large) > 0 {
		return false
	}
	followed := life != 0 && l.life != 0 && life != l.life
	if !followed && (!l.begun || passed(l.quiet.due, clock()) < wire.LinkIdle/2) {
		return false
	}
	l.err, l.renew = ErrRenewed, true
	close(l.space)
	return true
}

// passed returns how much time has passed since then, including the time for which the machine was suspended: the
// monotonic clock leaves that out, and the wall clock does not. If somebody sets the wall clock forward, passed returns
// too much. Then an unused link is replaced early, which does no harm.
func passed(then, now time.Time) time.Duration {
	return max(now.Sub(then), now.Round(0).Sub(then.Round(0)))
}

// streams reports whether the link has a stream that has begun and not ended. The caller holds l.mu.
func (l *Link) streams() bool { return l.err == nil && l.Stream() && l.begun }

// hurry makes the link ask at once, if it waits for its receiver. The writer of a stream shows that it is there.
func (l *Link) hurry(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil && !l.idle() || l.streams() {
		l.quiet = listen(now)
		l.probe()
	}
}

// Fail ends the link. It tells Config.Failed of each message that was under way.
func (l *Link) Fail(err error) { l.fail(err, false) }

// fail does what Fail does. If renew is true, messages that were not sent go on another link.
func (l *Link) fail(err error, renew bool) {
	l.b.links.detach(l)
	defer l.b.links.forget(l) // after the calls of Failed, because Publisher.Settled has to wait for them
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	l.err, l.renew = err, renew
	l.over.Store(true)
	close(l.space)
	if l.Stream() {
		return // its writer gets the error from its own call, and may ask how much was accepted
	}
	for _, p := range l.pending() { // mu is held, so that Settled returns only after these calls
		l.b.cfg.Failed(Failure{To: l.d.PID, Kind: p.kind, ID: p.id, Secret: p.secret, Err: err})
	}
	l.kept, l.larges = nil, nil
}

// Err returns why the link failed, or nil.
func (l *Link) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Settled waits until everything that was sent before the call is acknowledged, or until the link has failed.
func (l *Link) Settled(ctx context.Context) error { return l.settled(ctx, 0) }

// settled is Settled with the patience of await.
func (l *Link) settled(ctx context.Context, patience time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for last := l.win.Next() - 1; l.err == nil && l.win.Acked() < last; {
		if err := l.await(ctx, patience); err != nil {
			return fmt.Errorf("%s has not acknowledged everything: %w", l.d.PID, err)
		}
	}
	return nil // Config.Failed was told of each message that failed
}

// Forget removes a stream that has ended from the publisher.
func (l *Link) Forget() { l.b.links.forget(l) }

// Abandon aborts a stream, and returns at once. The reader is told as soon as the window has room, and then
// the link ends. If that takes longer than wire.LinkStall, the reader is not told: it gives up because it
// hears nothing.
func (l *Link) Abandon() {
	l.mu.Lock()
	known := l.begun && l.err == nil
	l.mu.Unlock()
	if !known || !l.b.cfg.Go(func() {
		defer l.Fail(errdefs.ErrStreamAborted)
		ctx, cancel := context.WithTimeout(l.b.ctx, wire.LinkStall)
		defer cancel()
		if l.send(ctx, &wire.Item{Kind: wire.KindPart}, nil, 0) == nil {
			_ = l.Settled(ctx) // nobody is there to be told
		}
	}) {
		l.Fail(errdefs.ErrStreamAborted)
	}
}
