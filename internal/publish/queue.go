package publish

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// A backlog is the queue of packets for Run. It detects bursts, and decides which messages may share a
// frame:
//
//   - Sends, broadcasts and requests keep the order of the calls. So a packet takes no more messages once
//     another message for its receiver is queued behind it.
//   - A frame holds only one-way messages, only requests, or only replies, because a failed publish is
//     reported differently for each of these.
//
// It does no I/O and reads no clock. Publisher.mu guards it.
type backlog struct {
	packets    []*packet
	spare      []*packet // the previous round's slice, for reuse
	bytes      int       // total size of packets
	round      uint64    // counts the calls of takeAll; push stamps it on each packet
	broadcasts uint64    // counts the multicast packets queued so far
	// lastActive is when a message was last posted or published, relative to Publisher.start.
	lastActive time.Duration
}

// burstGap is the longest gap between two messages of a burst. Only bursts are queued for Run, because
// waking Run takes a few microseconds.
const burstGap = 10 * time.Microsecond

// inBurst records a message at time now, and reports whether it follows the previous one within burstGap.
func (q *backlog) inBurst(now time.Duration) bool {
	burst := now-q.lastActive <= burstGap
	q.lastActive = now
	return burst
}

// maxFrame limits the size of a frame with several messages, in bytes. It is small, because a program that
// keeps one message keeps its whole frame in memory.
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

// canGrow reports whether n more bytes may be added to the queued packet p.
func (q *backlog) canGrow(p *packet, n int) bool {
	if p.n >= wire.MaxFrameItems || len(p.buf)+wire.MaxHead+n > maxFrame {
		return false
	}
	if p.dest.OneWayKind != wire.KindBroadcast {
		return p.broadcasts == q.broadcasts
	}
	return q.packets[len(q.packets)-1] == p
}

// requeue queues a link packet for retransmission, unless push has already queued it in this round.
func (q *backlog) requeue(p *packet) {
	if p.round != q.round {
		p.refs.Add(1)
		q.packets = append(q.packets, p)
		q.bytes += p.queuedSize()
	}
}

// takeAll removes and returns all packets. The caller must seal them, and later return the slice with
// reuse.
func (q *backlog) takeAll() []*packet {
	batch := q.packets
	q.packets, q.spare = q.spare[:0], nil
	q.round++
	q.bytes = 0
	return batch
}

func (q *backlog) reuse(batch []*packet) { q.spare = batch[:0] }

// messages returns the number of queued messages.
func (q *backlog) messages() (n int) {
	for _, p := range q.packets {
		n += p.n
	}
	return n
}

// A packet is one NATS publish, of a single message or a frame, that is queued or kept for retransmission.
type packet struct {
	dest       *Dest
	msg        Outgoing // the first message, without its data
	buf        []byte   // a frame or, if the message cannot be framed, a copy of its data
	data       []byte   // the message's data, if there is only one
	n          int      // number of messages
	ids        wire.IDList
	round      uint64    // backlog.round when the packet was queued
	broadcasts uint64    // backlog.broadcasts when the packet was queued
	expires    time.Time // when its TTL in the offline buffer ends; zero if it was never buffered

	// The fields below are used only for packets of a link.
	link     *Link
	lastSeq  uint64       // sequence number of the last message; guarded by Link.mu
	size     uint64       // bytes that its messages take in the window
	refs     atomic.Int32 // references to buf: one for the link, and one for each entry in the queue
	borrowed *borrowedBuf // set if data points, or once pointed, into the sender's memory
}

var packetPool = sync.Pool{New: func() any { return new(packet) }}

// newPacket returns a packet with a copy of one message.
func newPacket(d *Dest, o *Outgoing) *packet {
	p := packetPool.Get().(*packet)
	*p = packet{dest: d, msg: *o, buf: p.buf[:0], n: 1}
	// Another CPU read this buffer last. Clearing it pulls all of it into this CPU's cache at once;
	// otherwise each later write would stall on its own cache line.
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

// compatible reports whether o, which has the same destination, may share p's frame.
func (p *packet) compatible(o *Outgoing) bool {
	return p.msg.TTL == o.TTL && p.msg.Kind.AwaitsReply() == o.Kind.AwaitsReply() && p.msg.Nonce == o.Nonce
}

// add appends an item to the frame. If the buffer must grow, it grows to the typical size in one step.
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

// seal stops adding messages to p.
func (p *packet) seal() {
	if p.dest.openPacket == p {
		p.dest.sealOpenPacket()
	}
	if p.link != nil && p.link.openPacket == p {
		p.link.sealOpenPacket()
	}
}

// queuedSize returns the bytes that p counts for in the queue and in the offline buffer.
func (p *packet) queuedSize() int {
	if p.borrowed != nil {
		return int(p.size)
	}
	return len(p.buf) + wire.TextLen(p.msg.Header)
}
