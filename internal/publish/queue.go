package publish

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// A backlog is the queue of what waits to be published, in order. It decides whether a message waits because another came just
// before, and which messages share a frame:
//
//   - One sender's messages keep the order of its calls, whether they are sends, broadcasts or requests. So a
//     parcel stops growing when another message for its receiver is queued behind it.
//   - A frame has only messages that await nothing, only requests, or only answers: each sort has its own way
//     to tell the senders that the publish failed.
//
// It does no I/O, has no lock and reads no clock. The caller holds Publisher.mu.
type backlog struct {
	parcels []*parcel
	spare   []*parcel // the memory of the round before
	bytes   int       // of the parcels
	round   uint64    // counts the calls of next; push notes it in each parcel
	casts   uint64    // parcels for more than one receiver that were queued so far
	// last is when the last message came or was published, as the time since Publisher.start.
	last time.Duration
}

// queueWithin is how soon a message must follow another to be queued for Run, and not published by its sender.
// Waking Run takes a few microseconds.
const queueWithin = 10 * time.Microsecond

// soon notes that a message comes now, and reports whether it follows another within queueWithin.
func (q *backlog) soon(now time.Duration) bool {
	soon := now-q.last <= queueWithin
	q.last = now
	return soon
}

// maxFrame bounds a frame, in bytes, unless its only message is larger. A program that keeps a message keeps
// its frame in memory.
const maxFrame = 12 << 10

// push queues p.
func (q *backlog) push(p *parcel) {
	if p.d.Plain == wire.KindBroadcast {
		q.casts++
	}
	p.round, p.casts = q.round, q.casts
	q.parcels = append(q.parcels, p)
	q.bytes += p.weight()
}

// grows reports whether p, which is queued, may take n more bytes.
func (q *backlog) grows(p *parcel, n int) bool {
	if p.n >= wire.MaxFrameItems || len(p.buf)+wire.MaxHead+n > maxFrame {
		return false
	}
	if p.d.Plain != wire.KindBroadcast {
		return p.casts == q.casts
	}
	return q.parcels[len(q.parcels)-1] == p
}

// again queues a parcel of a link that was published before. It does nothing if push has queued the parcel
// in this round.
func (q *backlog) again(p *parcel) {
	if p.round != q.round {
		p.users.Add(1)
		q.parcels = append(q.parcels, p)
		q.bytes += p.weight()
	}
}

// next removes and returns everything. None of it grows any more. The caller gives the memory back with
// reuse.
func (q *backlog) next() []*parcel {
	batch := q.parcels
	q.parcels, q.spare = q.spare[:0], nil
	q.round++
	q.bytes = 0
	return batch
}

func (q *backlog) reuse(batch []*parcel) { q.spare = batch[:0] }

// messages returns how many messages wait.
func (q *backlog) messages() (n int) {
	for _, p := range q.parcels {
		n += p.n
	}
	return n
}

// A parcel is one publish that waits, or that may have to be repeated.
type parcel struct {
	d     *Dest
	o     Outgoing // the first message, without its data
	buf   []byte   // a frame or, if the message cannot be in one, a copy of its data
	data  []byte   // of the only message
	n     int      // messages
	ids   wire.Series
	round uint64    // of the queue, when the parcel was queued
	casts uint64    // of the queue, when the parcel was queued
	until time.Time // when the parcel has waited long enough for the connection; zero if it never did

	// These fields are for parcels of a link:
	link  *Link
	last  uint64       // number of the last message; guarded by the link
	size  uint64       // of its messages, as the window counts them
	users atomic.Int32 // who may still read buf: the link, and each place in the queue
	loan  *loan        // the loan from which data is read, or was read before it was copied; nil if there was none
}

var parcels = sync.Pool{New: func() any { return new(parcel) }}

// newParcel makes a parcel of one message, with a copy of its data.
func newParcel(d *Dest, o *Outgoing) *parcel {
	p := parcels.Get().(*parcel)
	*p = parcel{d: d, o: *o, buf: p.buf[:0], n: 1}
	// Another processor read the frame last. Clearing the frame brings all of it into this processor's cache at
	// once. Otherwise each later write would wait for its own cache line.
	clear(p.buf[:min(cap(p.buf), d.usual)])
	p.o.Data = nil
	if o.framed(d) {
		if !o.Kind.HasSecret() {
			p.ids.Add(o.ID)
		}
		p.buf = wire.AppendItem(p.buf, o.item())
		p.data = p.buf[len(p.buf)-len(o.Data):]
		return p
	}
	p.buf = append(p.buf, o.Data...)
	p.data, p.o.Header = p.buf, CloneHeader(o.Header)
	return p
}

// goesWith reports whether o, which has the same destination, may share a frame with what is in p.
func (p *parcel) goesWith(o *Outgoing) bool {
	return p.o.TTL == o.TTL && p.o.Kind.Awaits() == o.Kind.Awaits() && p.o.Nonce == o.Nonce
}

// add adds an item to the frame. If the frame has no room, it gets the usual size of a frame.
func (p *parcel) add(it *wire.Item, usual int) {
	switch room := cap(p.buf) - len(p.buf); {
	case room >= it.MaxLen():
	case p.link != nil && usual > maxFrame/2:
		p.buf = append(*smallFrames.Get().(*[]byte), p.buf...)
	default:
		p.buf = slices.Grow(p.buf, max(it.MaxLen(), usual-len(p.buf)))
	}
	p.buf = wire.AppendItem(p.buf, it)
	p.n++
}

// shut ends the growth of p.
func (p *parcel) shut() {
	if p.d.open == p {
		p.d.shut()
	}
	if p.link != nil && p.link.open == p {
		p.link.shut()
	}
}

// weight returns how many bytes p counts for while it waits.
func (p *parcel) weight() int {
	if p.loan != nil {
		return int(p.size)
	}
	return len(p.buf) + wire.TextLen(p.o.Header)
}
