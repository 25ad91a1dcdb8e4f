package consume

import (
	"container/heap"
	"time"
)

// A partition is one partition at the member that has it.
type partition struct {
	id            int
	keys          map[string]*keyQueue
	ready         keyHeap // the strands whose first message is due for its first attempt
	notReady      keyHeap // the other strands, in no order: they are at a worker, have failed, or wait for a scan
	pendingWeight int     // the weight of aside
	bytes         int     // the size of all queues
	// Every message of the partition up to read is handled, or its strand has it. While the lane has a reader
	// (from), this also holds up to the reader's position.
	readSeq        uint64
	reader         *streamReader
	highestStarted uint64 // no message after top is handled, or at a worker

	inReadyList bool   // the lane is in lanes.ready
	parked      bool   // the lane gets no reader, because it cannot go on and memory was short
	running     int    // how many workers have a strand of the lane
	removed     bool   // the partition has been given up
	savedSeq    uint64 // the cursor that was stored last
	dirty       bool   // a worker has had a strand since then

	ownerState // belongs to Consumer; lanes does not use it
}

// pos returns the sequence up to which the lane knows of all its messages.
func (p *partition) pos() uint64 {
	if p.reader != nil {
		return max(p.readSeq, p.reader.pos)
	}
	return p.readSeq
}

// handledUpTo returns the sequence up to which all messages of the partition are handled, except those of the strands that open
// returns. No later message is handled. A worker takes the oldest message that is ready, so these strands are few.
func (p *partition) handledUpTo() uint64 {
	if len(p.ready) > 0 {
		return max(p.highestStarted, p.ready[0].firstSeq()-1)
	}
	return p.pos()
}

// pendingQueues returns the strands that have a message up to seq.
func (p *partition) pendingQueues(seq uint64) (list []*keyQueue) {
	for _, q := range p.notReady {
		if q.firstSeq() <= seq {
			list = append(list, q)
		}
	}
	return p.ready.appendUpTo(list, 0, seq)
}

// detachReader separates the lane from its reader.
func (p *partition) detachReader() { p.readSeq, p.reader = p.pos(), nil }

// queueFor returns the strand of a key. A new one is aside.
func (p *partition) queueFor(key string) *keyQueue {
	q := p.keys[key]
	if q == nil {
		q = &keyQueue{partition: p, key: key}
		p.keys[key] = q
		p.link(q, false)
	}
	return q
}

// setReady puts a strand into ready, or aside.
func (p *partition) setReady(q *keyQueue, ready bool) {
	if q.ready != ready {
		p.unlink(q)
		p.link(q, ready)
	}
}

func (p *partition) link(q *keyQueue, ready bool) {
	q.ready = ready
	if ready {
		heap.Push(&p.ready, q)
		return
	}
	p.notReady.Push(q)
	p.pendingWeight += q.weight()
}

func (p *partition) unlink(q *keyQueue) {
	if q.ready {
		heap.Remove(&p.ready, q.index)
		return
	}
	p.notReady.Swap(q.index, len(p.notReady)-1)
	p.notReady.Pop()
	p.pendingWeight -= q.weight()
}

// removeQueue removes a strand.
func (p *partition) removeQueue(q *keyQueue) {
	p.unlink(q)
	delete(p.keys, q.key)
}

// An ownerState is what Consumer needs for a lane, beside what lanes decides about it.
type ownerState struct {
	drained        chan struct{} // closed when the lane has been given up and no worker has a strand of it
	lost           bool          // the lease was lost, so another member may have the partition
	token          uint64        // the fencing token under which the cursor was loaded; every write of the cursor is tied to it
	tokenCheckedAt time.Time     // when the token was last found to be valid
	skips          skipTracker
	metadata       cursor        // what the record says beside positions
	saveSem        chan struct{} // capacity 1: full while the record is being stored
	// lastSaved is the record as it was stored last. It is nil if the record must be stored anew.
	lastSaved *cursor
	// replaced: the partition has begun anew at this member, perhaps because the stream has lost its end. Then
	// new messages may get the sequences of those that the lane has passed, so its cursor must not be stored.
	replaced bool
	released bool // the last record is stored, and the partition may be back with another lane
	crashTracker
	// redeliverAfter says, by sequence, until when a skipped message does not come back, because its attempt was postponed.
	redeliverAfter map[uint64]time.Time

	// The fields below are used only with an output.
	uncommitted       []handledMsg // handled messages whose outputs are not stored yet
	committed         cursor       // the progress that is stored in the output stream
	committedSeq      uint64       // no outputs of later messages are stored
	sealSeq           uint64       // the same, but 0 at first if the stored record had no seal
	outputCursorSeq   uint64       // the sequence of the progress record in the output stream
	outputCursorCount int          // how many progress records were made
	discarded         bool         // another member has stored progress of the partition
}
