package consume

import (
	"container/heap"
	"time"
)

// A lane is one partition at the member that has it.
type lane struct {
	part  int
	keys  map[string]*strand
	ready strands // the strands whose first message is due for its first attempt
	aside strands // the other strands, in no order: they are at a worker, have failed, or wait for a scan
	held  int     // the weight of aside
	bytes int     // the size of all queues
	// Every message of the partition up to read is handled, or its strand has it. While the lane has a reader
	// (from), this also holds up to the reader's position.
	read uint64
	from *reader
	top  uint64 // no message after top is handled, or at a worker

	waits   bool   // the lane is in lanes.ready
	parked  bool   // the lane gets no reader, because it cannot go on and memory was short
	running int    // how many workers have a strand of the lane
	over    bool   // the partition has been given up
	saved   uint64 // the cursor that was stored last
	touched bool   // a worker has had a strand since then

	tenure // belongs to Consumer; lanes does not use it
}

// pos returns the sequence up to which the lane knows of all its messages.
func (l *lane) pos() uint64 {
	if l.from != nil {
		return max(l.read, l.from.pos)
	}
	return l.read
}

// cursor returns the sequence up to which all messages of the partition are handled, except those of the strands that open
// returns. No later message is handled. A worker takes the oldest message that is ready, so these strands are few.
func (l *lane) cursor() uint64 {
	if len(l.ready) > 0 {
		return max(l.top, l.ready[0].first()-1)
	}
	return l.pos()
}

// open returns the strands that have a message up to seq.
func (l *lane) open(seq uint64) (list []*strand) {
	for _, s := range l.aside {
		if s.first() <= seq {
			list = append(list, s)
		}
	}
	return l.ready.upto(list, 0, seq)
}

// leave separates the lane from its reader.
func (l *lane) leave() { l.read, l.from = l.pos(), nil }

// strand returns the strand of a key. A new one is aside.
func (l *lane) strand(key string) *strand {
	s := l.keys[key]
	if s == nil {
		s = &strand{l: l, key: key}
		l.keys[key] = s
		l.link(s, false)
	}
	return s
}

// move puts a strand into ready, or aside.
func (l *lane) move(s *strand, ready bool) {
	if s.ready != ready {
		l.unlink(s)
		l.link(s, ready)
	}
}

func (l *lane) link(s *strand, ready bool) {
	if s.ready = ready; ready {
		heap.Push(&l.ready, s)
		return
	}
	l.aside.Push(s)
	l.held += s.weight()
}

func (l *lane) unlink(s *strand) {
	if s.ready {
		heap.Remove(&l.ready, s.place)
		return
	}
	l.aside.Swap(s.place, len(l.aside)-1)
	l.aside.Pop()
	l.held -= s.weight()
}

// drop removes a strand.
func (l *lane) drop(s *strand) {
	l.unlink(s)
	delete(l.keys, s.key)
}

// A tenure is what Consumer needs for a lane, beside what lanes decides about it.
type tenure struct {
	gone   chan struct{} // closed when the lane has been given up and no worker has a strand of it
	lost   bool          // the lease was lost, so another member may have the partition
	token  uint64        // the fencing token under which the cursor was loaded; every write of the cursor is tied to it
	looked time.Time     // when the token was last found to be valid
	skips  skipTracker
	record cursor        // what the record says beside positions
	ink    chan struct{} // capacity 1: full while the record is being stored
	// written is the record as it was stored last. It is nil if the record must be stored anew.
	written *cursor
	// replaced: the partition has begun anew at this member, perhaps because the stream has lost its end. Then
	// new messages may get the sequences of those that the lane has passed, so its cursor must not be stored.
	replaced bool
	ended    bool // the last record is stored, and the partition may be back with another lane
	crashes
	// rests says, by sequence, until when a skipped message does not come back, because its attempt was postponed.
	rests map[uint64]time.Time

	// The fields below are used only with an output.
	results []result // handled messages whose outputs are not stored yet
	stored  cursor   // the progress that is stored in the output stream
	settled uint64   // no outputs of later messages are stored
	ahead   uint64   // the same, but 0 at first if the stored record had no seal
	mark    uint64   // the sequence of the progress record in the output stream
	marks   int      // how many progress records were made
	stale   bool     // another member has stored progress of the partition
}
