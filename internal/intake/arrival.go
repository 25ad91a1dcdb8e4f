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
	Message  Result = iota + 1 // put the item into the inbox
	Answer                     // give the item to whoever awaits it
	TooLarge                   // refuse the item: it is larger than all memory for items
	Repeated                   // count the item: it came before, and is dropped
	Stray                      // count the publish: the link is over
	Invalid                    // count the publish: it does not follow the wire protocol. Err may say why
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
	// Parts says that Item came in parts. Its memory is reserved until the caller calls Link.Free.
	Parts bool
	// Held says that the caller must call Link.Consumed when the program has taken the message.
	Held bool
	Err  error

	link   *Link
	locked bool
	seq    uint64           // number of the next item
	single bool             // Item is the only item, and was not looked at
	frame  wire.FrameReader // the items, unless single is set
	over   bool             // the rest of the publish is not looked at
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
	l.used = now
	if l.win == nil {
		l.due = true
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
	a.Result, a.Parts, a.Held = 0, false, false
	if l.win == nil && !a.over && !l.isStream {
		a.Result, a.over = Stray, true
		return true
	}
	for !a.over && l.win != nil && (a.single || a.frame.Next(&a.Item)) {
		a.over = !l.judge(a, a.seq) || a.single
		a.seq++
		if a.Result != 0 {
			return true
		}
	}
	if a.frame.Bad {
		a.frame.Bad, a.over, a.Result = false, true, Invalid
		return true
	}
	if l.due || l.isStream {
		l.due = false
		l.tell()
	}
	l.mu.Unlock()
	return false
}

// judge decides about a.Item, which has the number seq. It returns false if the items that follow are not to
// be looked at. The caller holds l.mu.
func (l *Link) judge(a *Arrival, seq uint64) (on bool) {
	it := &a.Item
	size := it.Size()
	verdict := l.win.Look(seq, size)
	if verdict != window.Accept || !it.More {
		l.due = true // after a part that is not the last, the next part comes soon, and the sender is told then
	}
	switch verdict {
	case window.Repeated:
		a.Result = Repeated
		return true
	case window.Early:
		return false
	case window.Beyond:
		a.Result = Invalid
		return false
	}
	if l.isStream {
		return l.judgeStream(a)
	}
	if it.More || it.Kind == wire.KindPart {
		return l.judgePart(a)
	}
	if size > wire.MaxPart && int64(size) <= l.links.memory.limit && (it.Kind == wire.KindSend || it.Kind.Awaits()) {
		return l.judgeLarge(a)
	}
	l.win.Accepted(size)
	switch {
	case int64(size) > l.links.memory.limit:
		a.Result = TooLarge
	case it.Kind == wire.KindSend, it.Kind.Awaits():
		a.Result, a.Held = Message, l.links.cfg.HoldBack
		if a.Held {
			return true
		}
	case it.Kind.Answers():
		a.Result = Answer
	default:
		a.Result = Invalid
	}
	l.win.Consume(1, size)
	return true
}

// judgeLarge is judge for a large message that came whole. It takes reserved memory, as if it had come in parts. In the
// window, a few such messages would stop their sender while the inbox is nearly empty.
func (l *Link) judgeLarge(a *Arrival) (on bool) {
	if !l.links.memory.reserve(int64(len(a.Item.Data)), l) {
		l.win.Refuse()
		return false
	}
	l.win.Accepted(a.Item.Size())
	l.win.Consume(1, a.Item.Size())
	a.Result, a.Parts = Message, true
	return true
}

// judgePart is judge for a part of a message. A part counts for the window only until it is accepted, as there
// is memory reserved for the whole message.
func (l *Link) judgePart(a *Arrival) (on bool) {
	size := a.Item.Size()
	p, err := l.part(a)
	switch {
	case errors.Is(err, errNoMemory):
		l.win.Refuse()
		l.due = true
		return false
	case err != nil:
		l.due = true
		a.Result, a.Err = Invalid, err
		if errors.Is(err, errChecksum) {
			return false // the part counts as lost, so the sender sends it again
		}
	}
	l.win.Accepted(size)
	if l.win.Consume(1, size) {
		l.due = true
	}
	if p == nil {
		return true
	}
	a.Item, a.Parts, a.Result = p.item, true, Message
	if p.item.Kind.Answers() {
		l.links.memory.free(p.total)
		a.Result = Answer
	}
	return true
}
