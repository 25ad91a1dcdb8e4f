package publish

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A node that leaves does not owe its broadcasts to a member that has crashed. So from BeginLeaving
// on, a receiver counts as missing while its link bounces and has only broadcasts unacknowledged.
// The link keeps those broadcasts and retransmits them if the receiver returns, but they are not
// awaited or counted. The caller decides how long to wait (Publisher.Missing), and whether to
// report them if the link fails (Failure.ReceiverMissing).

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

// isReceiverMissing implements the rule above. The caller holds l.mu.
func (l *Link) isReceiverMissing() bool {
	onlyBroadcasts := !l.IsStream() && l.lastDirectSeq <= l.win.Acked()
	return l.pub.leaving.Load() && onlyBroadcasts && !l.bouncingSince.IsZero()
}

// isDirect reports whether an item belongs to a message other than a broadcast. The part that
// aborts a large message has no marks and no checksum, and belongs to no message.
func isDirect(it *wire.Item, marks wire.Marks) bool {
	isAbort := it.Kind == wire.KindPart && !it.HasCRC
	return !marks.Has(wire.MarkBroadcast) && !isAbort
}
