package intake

import (
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/window"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Result says what the caller of Arrival.Next has to do.
type Result int

const (
	Message   Result = iota + 1 // put the item into the inbox
	Reply                       // give the item to whoever awaits it
	TooLarge                    // refuse the item: it is larger than all memory for items
	Duplicate                   // count the item: it came before, and is dropped
	Stray                       // count the publish: the link is over
	Invalid                     // count the publish: it does not follow the wire protocol. Err may say why
)

// An Arrival is one publish on a link while its items are taken in:
//
//	for a := l.Read(t, m, now); a.Next(); {
//		// do what a.Result says of a.Item
//	}
//
// The link is locked from Read until Next returns false. A caller that may block between two calls of Next
// calls Pause first.
type Arrival struct {
	Result Result
	// Item is the item that Result is about. One that came in parts is whole. It is valid until the next call.
	Item wire.Item
	// Reserved says that Item came in parts. Its memory is reserved until the caller calls Link.Free.
	Reserved bool
	// HoldsWindow says that the caller must call Link.Consumed when the program has taken the message.
	HoldsWindow bool
	Err         error

	link   *Link
	locked bool
	seq    uint64           // number of the next item
	single bool             // Item is the only item, and was not looked at
	frame  wire.FrameReader // the items, unless single is set
	done   bool             // the rest of the publish is not looked at
}

// Read begins to take in m, a publish on the link with the tag t.
func (l *Link) Read(t wire.Tag, m *nats.Msg, now time.Time) Arrival {
	a := Arrival{link: l, locked: true}
	switch t.Kind {
	case wire.KindLinked:
		a.single, a.seq = true, t.Seq
		a.Item = wire.Item{Kind: wire.KindSend, Type: t.Type, ID: t.ID, Header: m.Header, Data: m.Data}
	case wire.KindPart: // without a frame: the tag says the rest
		a.single, a.seq = true, t.ID
		a.Item = wire.Item{Kind: wire.KindPart, More: true, HasCRC: true, CRC: uint32(t.Seq - 1), Data: m.Data}
		if t.Seq-1 != uint64(a.Item.CRC) {
			a.single, a.frame.Bad = false, true
		}
	default:
		a.seq, a.frame = t.ID, wire.NewFrameReader(m.Data)
	}
	l.mu.Lock()
	l.lastActive = now
	if l.win == nil {
		l.ackDue = true
	}
	return a
}

// Pause unlocks the link until Next is called.
func (a *Arrival) Pause() {
	a.link.mu.Unlock()
	a.locked = false
}

// Next looks at the items until the caller has something to do. It returns false when there is nothing
// more to do, and the link is then unlocked.
func (a *Arrival) Next() bool {
	l := a.link
	if !a.locked {
		l.mu.Lock()
		a.locked = true
	}
	a.Result, a.Reserved, a.HoldsWindow = 0, false, false
	if l.win == nil && !a.done && !l.isStream {
		a.Result, a.done = Stray, true
		return true
	}
	for !a.done && l.win != nil && (a.single || a.frame.Next(&a.Item)) {
		a.done = !l.processItem(a, a.seq) || a.single
		a.seq++
		if a.Result != 0 {
			return true
		}
	}
	if a.frame.Bad {
		a.frame.Bad, a.done, a.Result = false, true, Invalid
		return true
	}
	if l.ackDue || l.isStream {
		l.ackDue = false
		l.queueAck()
	}
	l.mu.Unlock()
	return false
}

// processItem decides about a.Item, which has the number seq. It returns false if the items that follow are not to
// be looked at. The caller holds l.mu.
func (l *Link) processItem(a *Arrival, seq uint64) (more bool) {
	it := &a.Item
	size := it.Size()
	verdict := l.win.Check(seq, size)
	if verdict != window.Accept || !it.More {
		l.ackDue = true // after a part that is not the last, the next part comes soon, and the sender is told then
	}
	switch verdict {
	case window.Duplicate:
		a.Result = Duplicate
		return true
	case window.OutOfOrder:
		return false
	case window.OverGrant:
		a.Result = Invalid
		return false
	}
	if l.isStream {
		return l.processStreamPart(a)
	}
	if it.More || it.Kind == wire.KindPart {
		return l.processPart(a)
	}
	if size > wire.MaxPart && int64(size) <= l.links.memory.limit && (it.Kind == wire.KindSend || it.Kind.AwaitsReply()) {
		return l.processLarge(a)
	}
	l.win.Accepted(size)
	switch {
	case int64(size) > l.links.memory.limit:
		a.Result = TooLarge
	case it.Kind == wire.KindSend, it.Kind.AwaitsReply():
		a.Result, a.HoldsWindow = Message, l.links.cfg.Backpressure
		if a.HoldsWindow {
			return true
		}
	case it.Kind.IsReply():
		a.Result = Reply
	default:
		a.Result = Invalid
	}
	l.win.Consume(1, size)
	return true
}

// processLarge is judge for a large message that came whole. It takes reserved memory, as if it had come in parts. In the
// window, a few such messages would stop their sender while the inbox is nearly empty.
func (l *Link) processLarge(a *Arrival) (more bool) {
	if !l.links.memory.reserve(int64(len(a.Item.Data)), l) {
		l.win.Pause()
		return false
	}
	l.win.Accepted(a.Item.Size())
	l.win.Consume(1, a.Item.Size())
	a.Result, a.Reserved = Message, true
	return true
}

// processPart is judge for a part of a message. A part counts for the window only until it is accepted, as there
// is memory reserved for the whole message.
func (l *Link) processPart(a *Arrival) (more bool) {
	size := a.Item.Size()
	p, err := l.addPart(a)
	switch {
	case errors.Is(err, errNoMemory):
		l.win.Pause()
		l.ackDue = true
		return false
	case err != nil:
		l.ackDue = true
		a.Result, a.Err = Invalid, err
		if errors.Is(err, errChecksum) {
			return false // the part counts as lost, so the sender sends it again
		}
	}
	l.win.Accepted(size)
	if l.win.Consume(1, size) {
		l.ackDue = true
	}
	if p == nil {
		return true
	}
	a.Item, a.Reserved, a.Result = p.item, true, Message
	if p.item.Kind.IsReply() {
		l.links.memory.free(p.total)
		a.Result = Reply
	}
	return true
}
