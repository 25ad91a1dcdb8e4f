package consume

import (
	"math"
	"slices"
)

// An entry is a message that is not handled yet.
type entry struct {
	seq  uint64
	m    *Message // nil: the message is only in the stream
	size int      // of m, when it came
}

// A gap is a range of the stream in which a key may have messages whose sequences are not in memory. A scan finds them.
type gap struct {
	after, upto uint64
	count       uint64 // about how many there are
}

func (g gap) exists() bool { return g.upto > g.after }

// A strand is one key of a lane that has messages which are not handled yet.
type strand struct {
	l     *lane
	key   string
	queue []entry // its first messages, in order
	bytes int     // the size of those that are in memory
	gap   gap     // the messages after the queue
	tries int     // how often the handler has failed for the first message
	again uint64  // a skipped message that is to be handled once more, or 0

	ready   bool // it is in lane.ready; otherwise it is in lane.aside
	place   int  // its index there
	busy    bool // a worker has it
	resting bool // no worker may take it until it is woken
	late    bool // it is in lanes.late, or a worker has it from there
	blind   bool // it is in lanes.blind

	attempt // belongs to Consumer; lanes does not use it
}

// first returns the sequence before which all messages of the key are handled.
func (s *strand) first() uint64 {
	switch {
	case len(s.queue) > 0:
		return s.queue[0].seq
	case s.gap.exists():
		return s.gap.after + 1
	}
	return math.MaxUint64
}

// gone reports whether the strand has ended, or its lane.
func (s *strand) gone() bool { return s.l.over || s.l.keys[s.key] != s }

// weight is how much of a record the strand takes, if the key is open. Most keys weigh 1.
func (s *strand) weight() int { return 1 + len(s.key)/64 }

// list returns at most n of the first messages up to seq. more: there may be others.
func (s *strand) list(seq uint64, n int) (list []uint64, more bool) {
	for _, e := range s.queue {
		if e.seq > seq || len(list) == n {
			return list, e.seq <= seq
		}
		list = append(list, e.seq)
	}
	if more = s.gap.exists() && s.gap.after < seq; more && len(list) == 0 {
		list = append(list, s.first()) // it may belong to another key, which a worker finds out
	}
	return list, more
}

// note adds a message that is only in the stream. The queue keeps its sequence if it has fewer than most entries.
func (s *strand) note(seq uint64, most int) {
	switch {
	case s.gap.exists():
		s.gap.upto, s.gap.count = seq, s.gap.count+1
	case len(s.queue) < most:
		s.queue = append(s.queue, entry{seq: seq})
	default:
		s.gap = gap{seq - 1, seq, 1}
	}
}

// cut leaves the messages from number i on in the stream. The queue keeps the sequences of most messages.
func (s *strand) cut(i, most int) (bytes int) {
	for j := i; j < len(s.queue); j++ {
		bytes += s.queue[j].size
		s.queue[j].m, s.queue[j].size = nil, 0
	}
	if keep := max(i, most); keep < len(s.queue) {
		last := s.queue[len(s.queue)-1].seq
		s.gap = gap{s.queue[keep].seq - 1, max(s.gap.upto, last), s.gap.count + uint64(len(s.queue)-keep)}
		s.queue = slices.Clone(s.queue[:keep])
	}
	return bytes
}

// half returns how many of the first messages make half of the strand's bytes.
func (s *strand) half() (n int) {
	for bytes := 0; n < len(s.queue); n++ {
		if bytes += s.queue[n].size; bytes > s.bytes/2 {
			break
		}
	}
	return n
}

// forget removes the messages after seq.
func (s *strand) forget(seq uint64) (bytes int) {
	for len(s.queue) > 0 && s.queue[len(s.queue)-1].seq > seq {
		last := len(s.queue) - 1
		bytes += s.queue[last].size
		s.queue[last], s.queue = entry{}, s.queue[:last]
	}
	if s.gap.upto = min(s.gap.upto, seq); !s.gap.exists() {
		s.gap = gap{}
	}
	return bytes
}

// strands is a heap, with the oldest message first.
type strands []*strand

func (h strands) Len() int           { return len(h) }
func (h strands) Less(i, j int) bool { return h[i].first() < h[j].first() }

func (h strands) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].place, h[j].place = i, j
}

func (h *strands) Push(x any) {
	s := x.(*strand)
	s.place, *h = len(*h), append(*h, s)
}

func (h *strands) Pop() any {
	last := len(*h) - 1
	s := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return s
}

// upto appends the strands with a message up to seq, from index i of the heap down.
func (h strands) upto(list []*strand, i int, seq uint64) []*strand {
	if i >= len(h) || h[i].first() > seq {
		return list
	}
	return h.upto(h.upto(append(list, h[i]), 2*i+1, seq), 2*i+2, seq)
}
