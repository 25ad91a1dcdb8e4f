package fabric

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/messaging/intake"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// decodeLinked handles a publish on a message link. broadcast is the number that its stamp names,
// or 0.
func (d *decoder) decodeLinked(m *nats.Msg, org *origin, t wire.Tag, broadcast uint64) {
	in := d.in
	if t.Kind == wire.KindProbe {
		d.handleProbe(org, t)
		return
	}
	l := in.intake.Find(string(org.from), t)
	if l == nil {
		in.stray.Add(1)
		return
	}
	if broadcast != 0 && !d.order.admitLinked(l, t, broadcast) {
		return
	}

	d.flushIfFull()
	a := l.Read(t, m, time.Now())
	org.frameSource = sourceOf(t.Nonce, a.Marks, org.frameSource)
	for a.Next() {
		d.handleLinkedItem(m, org, l, &a)
	}

	if a.Credit.Seq > 0 {
		d.credit = append(d.credit, linkCredit{link: l, credit: a.Credit})
	}
	if d.order != nil {
		d.order.afterLinked(senderID{pid: org.from, nonce: t.Nonce})
	}
}

// handleProbe answers a probe on a message link.
func (d *decoder) handleProbe(org *origin, t wire.Tag) {
	in := d.in
	if _, standard := wire.ParseStandardProbe(t.Type); standard && !in.acksStarted.Load() {
		return // the holder of the PID may still be running, and then gets these messages
	}
	in.inbox.releaseDueCredit()
	in.intake.Probe(string(org.from), t, in.cfg.peers.incarnationOf(org.from), time.Now())
}

// handleLinkedItem does what the current item of a, which came in m on l, needs.
func (d *decoder) handleLinkedItem(m *nats.Msg, org *origin, l *intake.Link, a *intake.Arrival) {
	in, it := d.in, &a.Item
	switch a.Result {
	case intake.Message:
		msg := d.add()
		msg.fillLinked(in, org, it)
		msg.large = a.Reserved
		if a.HoldsWindow || a.Reserved {
			msg.setLink(l, org)
		}
		if !it.Kind.AwaitsReply() && in.inbox.withholdsAckOf(msg) {
			d.withhold(l, a)
		}
		if d.full() {
			a.Pause()
			d.flushIfFull()
		}
	case intake.Reply:
		in.outcomes.handleReply(org.from, wire.Tag{Kind: it.Kind, Type: it.Type, ID: it.ID, Secret: it.Secret}, it.Data)
	case intake.TooLarge:
		in.rejectTooLarge(org, it)
		if it.Kind == wire.KindSend {
			d.withhold(l, a)
		}
	case intake.Unwanted:
		in.inbox.countRejected(1)
		if d.order != nil {
			d.order.countRejected(org.from, l.Nonce)
		}
	default:
		in.dropLinked(m, a.Result, a.Err)
	}
}

// withhold keeps l from acknowledging the current item of a until the batch is delivered. The ack
// then follows any rejection of the item, so that a sender's Flush cannot miss the rejection.
func (d *decoder) withhold(l *intake.Link, a *intake.Arrival) {
	w := withheldLink{link: l, seq: a.Withhold(), allRejected: a.Result == intake.TooLarge}
	if last := len(d.withheld) - 1; last >= 0 && d.withheld[last].link == l {
		w.allRejected = w.allRejected && d.withheld[last].allRejected
		d.withheld[last] = w
		return
	}
	d.withheld = append(d.withheld, w)
}

// fillLinked fills m, which must be zero, from an item that arrived on a link.
func (m *Message) fillLinked(in *inbound, org *origin, it *wire.Item) {
	m.fill(it)
	m.From, m.To = org.from, in.cfg.pid
	m.Mode = Reliable
	m.source = org.frameSource

	switch marks := org.frameSource.marks; {
	case it.Kind.AwaitsReply():
		m.Mode = modeOf(it.Kind, Fast)
		m.setReplyState(org.frameSource.nonce, &replyState{replier: in.replier, kind: it.Kind, id: it.ID, secret: it.Secret, senderDeadline: newSenderDeadline(it.Wait)})
		m.source.marks = marks & wire.MarkBroadcast
	case marks == wire.MarkStandard:
		m.Mode = Standard
	case marks == wire.MarkStandard|wire.MarkBroadcast:
		m.Mode, m.To = Standard, Everyone
	}
}

// setLink records that m arrived on l, so that releaseLink can notify l when the program receives m.
func (m *Message) setLink(l *intake.Link, org *origin) {
	if rs := m.replyState(); rs != nil {
		rs.link = l
		return
	}
	if org.linkSource == nil || org.linkSource.link != l || org.linkSource.marks != m.source.marks {
		org.linkSource = &msgSource{nonce: l.Nonce, link: l, marks: m.source.marks}
	}
	m.source = org.linkSource
}
