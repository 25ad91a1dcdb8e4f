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
	packets    []*packet
	spare      []*packet // the memory of the round before
	bytes      int       // of the parcels
	round      uint64    // counts the calls of next; push notes it in each parcel
	broadcasts uint64    // parcels for more than one receiver that were queued so far
	// lastActive is when the last message came or was published, as the time since Publisher.start.
	lastActive time.Duration
}

// burstGap is how soon a message must follow another to be queued for Run, and not published by its sender.
// Waking Run takes a few microseconds.
const burstGap = 10 * time.Microsecond

// inBurst notes that a message comes now, and reports whether it follows another within queueWithin.
func (q *backlog) inBurst(now time.Duration) bool {
	burst := now-q.lastActive <= burstGap
	q.lastActive = now
	return burst
}

// maxFrame bounds a frame, in bytes, unless its only message is larger. A program that keeps a message keeps
// its frame in memory.
const maxFrame = 12 << 10

// push queues p.
func (q *backlog) push(p *packet) {
	if p.dest.OneWayKind == wire.KindBroadcast {
		q.broadcasts++
	}
	p.round, p.broadcasts = q.round, q.broadcasts
	q.packets = append(q.packets, p)
	q.bytes += p.queuedSize()
}

// canGrow reports whether p, which is queued, may take n more bytes.
func (q *backlog) canGrow(p *packet, n int) bool {
	if p.n >= wire.MaxFrameItems || len(p.buf)+wire.MaxHead+n > maxFrame {
		return false
	}
	if p.dest.OneWayKind != wire.KindBroadcast {
		return p.broadcasts == q.broadcasts
	}
	return q.packets[len(q.packets)-1] == p
}

// requeue queues a parcel of a link that was published before. It does nothing if push has queued the parcel
// in this round.
func (q *backlog) requeue(p *packet) {
	if p.round != q.round {
		p.refs.Add(1)
		q.packets = append(q.packets, p)
		q.bytes += p.queuedSize()
	}
}

// takeAll removes and returns everything. None of it grows any more. The caller gives the memory back with
// reuse.
func (q *backlog) takeAll() []*packet {
	batch := q.packets
	q.packets, q.spare = q.spare[:0], nil
	q.round++
	q.bytes = 0
	return batch
}

func (q *backlog) reuse(batch []*packet) { q.spare = batch[:0] }

// messages returns how many messages wait.
func (q *backlog) messages() (n int) {
	for _, p := range q.packets {
		n += p.n
	}
	return n
}

// A packet is one publish that waits, or that may have to be repeated.
type packet struct {
	dest       *Dest
	msg        Outgoing // the first message, without its data
	buf        []byte   // a frame or, if the message cannot be in one, a copy of its data
	data       []byte   // of the only message
	n          int      // messages
	ids        wire.IDList
	round      uint64    // of the queue, when the parcel was queued
	broadcasts uint64    // of the queue, when the parcel was queued
	expires    time.Time // when the parcel has waited long enough for the connection; zero if it never did

	// These fields are for parcels of a link:
	link     *Link
	lastSeq  uint64       // number of the last message; guarded by the link
	size     uint64       // of its messages, as the window counts them
	refs     atomic.Int32 // who may still read buf: the link, and each place in the queue
	borrowed *borrowedBuf // the loan from which data is read, or was read before it was copied; nil if there was none
}

var packetPool = sync.Pool{New: func() any { return new(packet) }}

// newPacket makes a parcel of one message, with a copy of its data.
func newPacket(d *Dest, o *Outgoing) *packet {
	p := packetPool.Get().(*packet)
	*p = packet{dest: d, msg: *o, buf: p.buf[:0], n: 1}
	// Another processor read the frame last. Clearing the frame brings all of it into this processor's cache at
	// once. Otherwise each later write would wait for its own cache line.
	clear(p.buf[:min(cap(p.buf), d.typicalSize)])
	p.msg.Data = nil
	if o.canShareFrame(d) {
		if !o.Kind.HasSecret() {
			p.ids.Add(o.ID)
		}
		p.buf = wire.AppendItem(p.buf, o.item())
		p.data = p.buf[len(p.buf)-len(o.Data):]
		return p
	}
	p.buf = append(p.buf, o.Data...)
	p.data, p.msg.Header = p.buf, CloneHeader(o.Header)
	return p
}

// compatible reports whether o, which has the same destination, may share a frame with what is in p.
func (p *packet) compatible(o *Outgoing) bool {
	return p.msg.TTL == o.TTL && p.msg.Kind.AwaitsReply() == o.Kind.AwaitsReply() && p.msg.Nonce == o.Nonce
}

// add adds an item to the frame. If the frame has no room, it gets the usual size of a frame.
func (p *packet) add(it *wire.Item, typical int) {
	switch room := cap(p.buf) - len(p.buf); {
	case room >= it.MaxLen():
	case p.link != nil && typical > maxFrame/2:
		p.buf = append(*smallFrames.Get().(*[]byte), p.buf...)
	default:
		p.buf = slices.Grow(p.buf, max(it.MaxLen(), typical-len(p.buf)))
	}
	p.buf = wire.AppendItem(p.buf, it)
	p.n++
}

// seal ends the growth of p.
func (p *packet) seal() {
	if p.dest.openPacket == p {
		p.dest.sealOpenPacket()
	}
	if p.link != nil && p.link.openPacket == p {
		p.link.sealOpenPacket()
	}
}

// queuedSize returns how many bytes p counts for while it waits.
func (p *packet) queuedSize() int {
	if p.borrowed != nil {
		return int(p.size)
	}
	return len(p.buf) + wire.TextLen(p.msg.Header)
}
