package consume

import (
	"math"
	"slices"
)

// A queuedMsg is a message that is not handled yet.
type queuedMsg struct {
	seq  uint64
	msg  *Message // nil: the message is only in the stream
	size int      // of m, when it came
}

// A seqGap is a range of the stream in which a key may have messages whose sequences are not in memory. A scan finds them.
type seqGap struct {
	after, upto uint64
	count       uint64 // about how many there are
}

func (g seqGap) exists() bool { return g.upto > g.after }

// A keyQueue is one key of a lane that has messages which are not handled yet.
type keyQueue struct {
	partition    *partition
	key          string
	queue        []queuedMsg // its first messages, in order
	bytes        int         // the size of those that are in memory
	gap          seqGap      // the messages after the queue
	failures     int         // how often the handler has failed for the first message
	redeliverSeq uint64      // a skipped message that is to be handled once more, or 0

	ready        bool // it is in lane.ready; otherwise it is in lane.aside
	index        int  // its index there
	running      bool // a worker has it
	backingOff   bool // no worker may take it until it is woken
	inRetryQueue bool // it is in lanes.late, or a worker has it from there
	inScanQueue  bool // it is in lanes.blind

	attemptState // belongs to Consumer; lanes does not use it
}

// firstSeq returns the sequence before which all messages of the key are handled.
func (q *keyQueue) firstSeq() uint64 {
	switch {
	case len(q.queue) > 0:
		return q.queue[0].seq
	case q.gap.exists():
		return q.gap.after + 1
	}
	return math.MaxUint64
}

// removed reports whether the strand has ended, or its lane.
func (q *keyQueue) removed() bool { return q.partition.removed || q.partition.keys[q.key] != q }

// weight is how much of a record the strand takes, if the key is open. Most keys weigh 1.
func (q *keyQueue) weight() int { return 1 + len(q.key)/64 }

// firstSeqs returns at most n of the first messages up to seq. more: there may be others.
func (q *keyQueue) firstSeqs(seq uint64, n int) (list []uint64, more bool) {
	for _, e := range q.queue {
		if e.seq > seq || len(list) == n {
			return list, e.seq <= seq
		}
		list = append(list, e.seq)
	}
	more = q.gap.exists() && q.gap.after < seq
	if more && len(list) == 0 {
		list = append(list, q.firstSeq()) // it may belong to another key, which a worker finds out
	}
	return list, more
}

// addSeq adds a message that is only in the stream. The queue keeps its sequence if it has fewer than most entries.
func (q *keyQueue) addSeq(seq uint64, most int) {
	switch {
	case q.gap.exists():
		q.gap.upto, q.gap.count = seq, q.gap.count+1
	case len(q.queue) < most:
		q.queue = append(q.queue, queuedMsg{seq: seq})
	default:
		q.gap = seqGap{seq - 1, seq, 1}
	}
}

// evictFrom leaves the messages from number i on in the stream. The queue keeps the sequences of most messages.
func (q *keyQueue) evictFrom(i, most int) (bytes int) {
	for j := i; j < len(q.queue); j++ {
		bytes += q.queue[j].size
		q.queue[j].msg, q.queue[j].size = nil, 0
	}
	if keep := max(i, most); keep < len(q.queue) {
		last := q.queue[len(q.queue)-1].seq
		q.gap = seqGap{q.queue[keep].seq - 1, max(q.gap.upto, last), q.gap.count + uint64(len(q.queue)-keep)}
		q.queue = slices.Clone(q.queue[:keep])
	}
	return bytes
}

// halfIndex returns how many of the first messages make half of the strand's bytes.
func (q *keyQueue) halfIndex() (n int) {
	for bytes := 0; n < len(q.queue); n++ {
		bytes += q.queue[n].size
		if bytes > q.bytes/2 {
			break
		}
	}
	return n
}

// dropAfter removes the messages after seq.
func (q *keyQueue) dropAfter(seq uint64) (bytes int) {
	for len(q.queue) > 0 && q.queue[len(q.queue)-1].seq > seq {
		last := len(q.queue) - 1
		bytes += q.queue[last].size
		q.queue[last], q.queue = queuedMsg{}, q.queue[:last]
	}
	q.gap.upto = min(q.gap.upto, seq)
	if !q.gap.exists() {
		q.gap = seqGap{}
	}
	return bytes
}

// keyHeap is a heap, with the oldest message first.
type keyHeap []*keyQueue

func (h keyHeap) Len() int           { return len(h) }
func (h keyHeap) Less(i, j int) bool { return h[i].firstSeq() < h[j].firstSeq() }

func (h keyHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *keyHeap) Push(x any) {
	q := x.(*keyQueue)
	q.index, *h = len(*h), append(*h, q)
}

func (h *keyHeap) Pop() any {
	last := len(*h) - 1
	q := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	return q
}

// appendUpTo appends the strands with a message up to seq, from index i of the heap down.
func (h keyHeap) appendUpTo(list []*keyQueue, i int, seq uint64) []*keyQueue {
	if i >= len(h) || h[i].firstSeq() > seq {
		return list
	}
	return h.appendUpTo(h.appendUpTo(append(list, h[i]), 2*i+1, seq), 2*i+2, seq)
}
