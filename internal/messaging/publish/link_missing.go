package publish

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A node that leaves does not owe its broadcasts to a member that has crashed. So from BeginLeaving
// on, a receiver counts as missing while its link bounces and has only broadcasts unacknowledged.
// The link keeps those broadcasts and retransmits them if the receiver returns, but they are not
// awaited or counted. The caller decides how long to wait (Publisher.Missing), and whether to
// report them if the link fails (Failure.ReceiverMissing). The caller can also declare that a
// silent receiver is missing: see Link.MarkDead.

var errSilentGuest = fmt.Errorf("%w: %w", errdefs.ErrUnknownOutcome, errdefs.ErrUnreachable)

// BeginLeaving makes all links treat a disconnected receiver of broadcasts as missing.
func (pub *Publisher) BeginLeaving() { pub.leaving.Store(true) }

// Missing returns the PIDs of the missing receivers, and since when their links have bounced.
func (pub *Publisher) Missing() map[string]time.Time {
	missing := map[string]time.Time{}
	for _, l := range pub.Links() {
		l.mu.Lock()
		if l.err == nil && l.isReceiverMissing() {
			missing[l.To()] = l.bouncingSince
		}
		l.mu.Unlock()
	}
	return missing
}

// Silent returns the PIDs of the receivers that answer no probes, and since when.
func (pub *Publisher) Silent() map[string]time.Time {
	silent := map[string]time.Time{}
	for _, l := range pub.Links() {
		if since, ok := l.silentSince(); ok {
			silent[l.To()] = since
		}
	}
	return silent
}

// GiveUpSilent calls MarkDead for the links to pid that are still silent. A link to a guest fails
// instead, because it has direct messages.
func (pub *Publisher) GiveUpSilent(pid string) {
	for _, l := range pub.Links() {
		_, isSilent := l.silentSince()
		switch {
		case !isSilent || l.To() != pid:
		case l.standard.toGuest: // it no longer changes, because the link has started
			l.Fail(errSilentGuest)
		default:
			l.MarkDead()
		}
	}
}

// silentSince returns when the first unanswered probe was sent. ok is false if there is none, or if
// the link has messages that must be awaited even from a receiver that seems dead.
func (l *Link) silentSince() (_ time.Time, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	awaitsBroadcasts := !l.win.Idle() && l.hasOnlyBroadcasts() && !l.isReceiverMissing()
	mayGiveUp := awaitsBroadcasts || l.hasOnlyStandardToGuest()
	return l.timer.since, l.err == nil && l.timer.probes > 0 && mayGiveUp
}

// MarkDead makes a silent receiver count as if the link bounced, until its next ack. It does
// nothing before BeginLeaving.
func (l *Link) MarkDead() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil || !l.pub.leaving.Load() || l.timer.probes == 0 {
		return
	}

	l.seemsDead = true
	if l.bouncingSince.IsZero() {
		l.bouncingSince = l.timer.since
	}
	l.signalProgress() // awaitAcked returns
}

// hasOnlyBroadcasts reports whether no direct message is unacknowledged. The caller holds l.mu.
func (l *Link) hasOnlyBroadcasts() bool { return !l.IsStream() && l.lastDirectSeq <= l.win.Acked() }

// isReceiverMissing implements the rule above. The caller holds l.mu.
func (l *Link) isReceiverMissing() bool {
	return l.pub.leaving.Load() && l.hasOnlyBroadcasts() && !l.bouncingSince.IsZero()
}

// isDirect reports whether an item belongs to a message other than a broadcast. The part that
// aborts a large message has no marks and no checksum, and belongs to no message.
func isDirect(it *wire.Item, marks wire.Marks) bool {
	isAbort := it.Kind == wire.KindPart && !it.HasCRC
	return !marks.Has(wire.MarkBroadcast) && !isAbort
}
