package fabric

import "unsafe"

// A msgRing holds messages in slabs, the oldest message first. It uses slabs again, so a receiver that
// copies its messages soon causes no more allocations. The zero queue is empty.
type msgRing struct {
	n         int
	ring      []slabRange // its length is 0 or a power of two; the runs in use are adjacent, and may wrap around
	head      int         // the index of the first run in use, which has the oldest message
	ranges    int
	freeSlabs []*slab // zeroed slabs that can be used again; at most maxSpare
}

// A slabRange is the part of a slab whose messages are in a queue.
type slabRange struct {
	slab       *slab
	first, end int  // places in slab
	shared     bool // a receiver may still use messages in slab
}

// A slab is an allocation that several messages share.
type slab [slabLen]Message

const (
	// slabLen keeps a slab within 512 bytes, because the garbage collector scans an allocation
	// up to that size faster.
	slabLen = int(512 / unsafe.Sizeof(Message{}))
	// maxFreeSlabs bounds the spare slabs to 32 KiB.
	maxFreeSlabs = 64
	// maxInPlaceSize is the largest size of a message that give returns without a copy. While a receiver
	// keeps such a message, the other messages of its slab stay in memory, too.
	maxInPlaceSize = 1 << 10
)

// push appends a copy of m.
func (q *msgRing) push(m *Message) {
	var r *slabRange
	if q.ranges > 0 {
		r = q.rangeAt(q.ranges - 1)
	}
	if r == nil || r.end == slabLen {
		s := q.takeFreeSlab()
		if s == nil {
			s = new(slab)
		}
		r = q.appendRange(s)
	}
	r.slab[r.end] = *m
	r.end++
	q.n++
}

// pushSlab appends the messages of s, which must be full. The queue owns s from then on.
func (q *msgRing) pushSlab(s *slab) {
	if q.n == 0 && q.ranges > 0 {
		q.dropRange() // a slab that is not full, and has no more messages
	}
	q.appendRange(s).end = slabLen
	q.n += slabLen
}

// takeFreeSlab removes and returns a spare slab, or returns nil if there is none.
func (q *msgRing) takeFreeSlab() (s *slab) {
	if last := len(q.freeSlabs) - 1; last >= 0 {
		s, q.freeSlabs = q.freeSlabs[last], q.freeSlabs[:last]
	}
	return s
}

// appendRange appends a run in s that has no messages yet.
func (q *msgRing) appendRange(s *slab) *slabRange {
	if q.ranges == len(q.ring) {
		ring := make([]slabRange, max(2*q.ranges, 2))
		copy(ring[copy(ring, q.ring[q.head:]):], q.ring[:q.head])
		q.ring, q.head = ring, 0
	}
	q.ranges++
	r := q.rangeAt(q.ranges - 1)
	r.slab = s
	return r
}

func (q *msgRing) rangeAt(i int) *slabRange { return &q.ring[(q.head+i)&(len(q.ring)-1)] }

// at returns the message that has i older ones before it.
func (q *msgRing) at(i int) *Message {
	for k := 0; ; k++ {
		r := q.rangeAt(k)
		if n := r.end - r.first; i >= n {
			i -= n
			continue
		}
		return &r.slab[r.first+i]
	}
}

// pop moves the oldest message to m. There must be a message.
func (q *msgRing) pop(m *Message) {
	r := &q.ring[q.head]
	*m, r.slab[r.first] = r.slab[r.first], Message{}
	q.advance(r)
}

// popInPlace removes and returns the oldest message, in memory that the queue does not use again. There must
// be a message.
func (q *msgRing) popInPlace() *Message {
	r := &q.ring[q.head]
	m := &r.slab[r.first]
	if m.size() > maxInPlaceSize {
		m = new(Message)
		q.pop(m)
		return m
	}
	r.shared = true
	q.advance(r)
	return m
}

// evict moves the oldest message that is not mail to m. Mail is not dropped, because it is delivered until it
// is done. The other messages keep their order. There must be a message that is not mail.
func (q *msgRing) evict(m *Message) {
	i := 0
	for q.at(i).isMail() {
		i++
	}
	*m = *q.at(i)
	for ; i > 0; i-- {
		*q.at(i) = *q.at(i - 1)
	}
	q.pop(new(Message))
}

// advance notes that the oldest message, the first of r, is gone.
func (q *msgRing) advance(r *slabRange) {
	q.n--
	r.first++
	if r.first == r.end && (r.end == slabLen || q.ranges > 1) { // the next message goes into another run
		q.dropRange()
	}
}

// dropRange removes the first run, which has no more messages.
func (q *msgRing) dropRange() {
	r := &q.ring[q.head]
	if !r.shared && len(q.freeSlabs) < maxFreeSlabs {
		q.freeSlabs = append(q.freeSlabs, r.slab)
	}
	*r = slabRange{}
	q.head = (q.head + 1) & (len(q.ring) - 1)
	q.ranges--
}

// A batch is some messages that are to be put into a queue. The zero batch is empty.
type batch struct {
	n     int
	slabs [maxBatch / slabLen]*slab // zero after the last message; a slab is nil until it is needed
}

// maxBatch is the largest number of messages that are delivered at once. It is small enough that the
// receiver still finds the messages in the processor's cache.
const maxBatch = 64

func (b *batch) full() bool { return b.n == maxBatch }

// add returns the next message, which is zero. The batch must not be full.
func (b *batch) add() *Message {
	s := &b.slabs[b.n/slabLen]
	if *s == nil {
		*s = new(slab)
	}
	b.n++
	return &(*s)[(b.n-1)%slabLen]
}

func (b *batch) at(i int) *Message { return &b.slabs[i/slabLen][i%slabLen] }

// removeLast removes the last message.
func (b *batch) removeLast() {
	b.n--
	*b.at(b.n) = Message{}
}

// takeAll removes and returns the messages.
func (b *batch) takeAll() []Message {
	all := make([]Message, b.n)
	for i := range all {
		all[i], *b.at(i) = *b.at(i), Message{}
	}
	b.n = 0
	return all
}
