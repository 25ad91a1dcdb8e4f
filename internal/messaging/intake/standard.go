package intake

import (
	"strings"
	"sync"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// isSmallStandard reports whether processStandard applies to the current item.
func (l *Link) isSmallStandard(a *Arrival, size uint64) bool {
	ls := l.links
	whole := a.Item.Kind == wire.KindSend && !a.Item.More && size <= wire.MaxPart && int64(size) <= ls.memory.limit
	return a.Marks == wire.MarkStandard && whole && !ls.cfg.PerSender && !l.isStream
}

// processStandard is processItem for a Standard send of one part. The send counts against the inbox
// instead of the window, and its ack is delayed.
func (l *Link) processStandard(a *Arrival, size uint64) {
	l.win.Accepted(size)
	l.hasNews = true
	a.Result = Message
	a.Credit.Seq++
	a.Credit.Bytes += size
}

// Release frees the window space of Standard sends: see Arrival.Credit.
func (l *Link) Release(credit window.Grant) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.consume(credit) {
		l.queueAck()
	}
}

// ReleaseWithheld is Release for credit that the inbox has withheld. Its sender may be waiting or
// refusing messages, so it learns of even a little within wire.AckDelay.
func (l *Link) ReleaseWithheld(credit window.Grant) {
	l.links.admission.recordFreed(credit)

	l.mu.Lock()
	defer l.mu.Unlock()
	ackDue := l.consume(credit)
	if l.win == nil {
		return
	}
	l.hasNews = true
	if ackDue || !l.delayAck() {
		l.queueAck()
	}
}

// delayedAcks has the links that have accepted Standard sends, and have not acknowledged them.
type delayedAcks struct {
	mu      sync.Mutex // guards the fields below
	links   []*Link
	stopped bool // nothing is delayed any more
}

// delayAck schedules a delayed ack, or returns false if acks must not wait. The caller holds l.mu.
func (l *Link) delayAck() bool {
	if l.delayed {
		return true
	}
	d := &l.links.delayed
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped || l.links.cfg.OnDelayedAck == nil {
		return false
	}

	l.delayed = true
	d.links = append(d.links, l)
	if len(d.links) == 1 {
		l.links.cfg.OnDelayedAck()
	}
	return true
}

// QueueDelayedAcks adds the links with a delayed ack to Acks.
func (ls *Links) QueueDelayedAcks() {
	ls.delayed.mu.Lock()
	links := ls.delayed.links
	ls.delayed.links = nil
	ls.delayed.mu.Unlock()

	for _, l := range links {
		l.mu.Lock()
		l.delayed = false
		if l.hasNews {
			l.queueAck()
		}
		l.mu.Unlock()
	}
}

// StopDelayingAcks is QueueDelayedAcks for a node that leaves. No later ack is delayed.
func (ls *Links) StopDelayingAcks() {
	ls.delayed.mu.Lock()
	ls.delayed.stopped = true
	ls.delayed.mu.Unlock()
	ls.QueueDelayedAcks()
}

// A linkDigest is how a stamp names an open message link.
type linkDigest struct {
	nonce  string
	digest uint32
}

func (l *Link) digest() linkDigest { return linkDigest{nonce: l.Nonce, digest: wire.Digest(l.Name)} }

// HasArrived reports whether a send of the node with the given nonce has been accepted. That is
// also true of the zero position.
func (ls *Links) HasArrived(nonce string, send wire.LinkPosition) bool {
	if send.Seq == 0 {
		return true
	}
	ls.mu.Lock()
	l := ls.byDigest[linkDigest{nonce: nonce, digest: send.Link}]
	ls.mu.Unlock()
	if l == nil {
		return false
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	return l.win != nil && l.win.Acked() >= send.Seq
}

// RefuseUnlessOpen reports whether the link of a send, by the node with the given nonce, has not
// been opened here. If so, it never will be, and its sender reports the link's messages.
func (ls *Links) RefuseUnlessOpen(nonce string, send wire.LinkPosition) (refused bool) {
	if send.Seq == 0 {
		return true
	}
	key := linkDigest{nonce: strings.Clone(nonce), digest: send.Link}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.byDigest[key] != nil {
		return false
	}
	ls.refused[key] = true
	return true
}

// IsNext reports whether the publish with the tag t begins with the link's next item.
func (l *Link) IsNext(t wire.Tag) bool {
	seq := t.ID
	if t.Kind == wire.KindLinked {
		seq = t.Seq
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.win != nil && seq == l.win.Acked()+1
}

// Refuse takes the place of Read for the link's next publish, if that must wait for broadcasts. Its
// sender retransmits after Resume.
func (l *Link) Refuse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.win != nil {
		l.win.Pause()
		l.queueAck()
	}
}

// Resume ends the effect of Refuse.
func (l *Link) Resume() { l.queueResume() }

// dropsBroadcast reports whether the current item, for which there is no memory, is a Standard
// broadcast to an inbox that was never read. Such an inbox must not make broadcasters wait.
func (l *Link) dropsBroadcast(a *Arrival) bool {
	isUnread := l.links.cfg.IsUnread
	return a.Marks.Has(wire.MarkStandard|wire.MarkBroadcast) && isUnread != nil && isUnread()
}
