package consume

import (
	"cmp"
	"slices"
)

// scheduler decides which messages are read, who handles them, and how far each partition has come. It does no
// I/O and has no clock. Its owner must not call two methods at the same time.
type scheduler struct {
	partitions    []*partition // by partition; nil if it is not this member's
	readers       []*streamReader
	maxBytes      int // the most bytes that all queues may have together
	maxWorkers    int
	shareDistance uint64 // how many messages a lane may read in vain in order to share a reader that is behind it
	// maxPendingKeys is the weight of the strands that a lane may leave behind. With 1, a lane handles its messages one at a time
	// and in order.
	maxPendingKeys int

	bytes          int
	ready          []*partition // the lanes with a strand that a worker could take; the first has waited longest
	retryQueue     []*keyQueue  // the strands that have failed, and can be tried again
	scanQueue      []*keyQueue  // the strands that wait for a scan
	running        int
	runningRetries int  // how many workers have a strand of late
	lastWasRetry   bool // the last strand was taken from late
	failingKeys    int  // how many strands have failed
	needsReaders   bool // readers or lanes have changed, so place must be called

	highestRead  uint64 // the highest sequence that any reader has passed
	lostMessages uint64 // how many sequences up to top were missing from the stream
}

// A strand keeps the sequences of maxKnown messages that are only in the stream, or of minKnown if memory is short.
const (
	maxQueuedSeqs = 1024
	minQueuedSeqs = 8
)

func (s *scheduler) seqsPerKey() int {
	return max(minQueuedSeqs, min(maxQueuedSeqs, s.maxBytes/messageOverhead/(1+s.failingKeys)))
}

// addPartition adds the lane of a partition that is handled up to upto, except for the open keys.
func (s *scheduler) addPartition(part int, upto uint64, open []pendingKey) *partition {
	p := &partition{id: part, keys: map[string]*keyQueue{}, readSeq: upto, highestStarted: upto, savedSeq: upto}
	s.partitions[part], s.needsReaders = p, true
	for _, k := range open {
		q := p.queueFor(k.Key)
		for _, seq := range k.Seqs {
			q.queue = append(q.queue, queuedMsg{seq: seq})
		}
		if last := k.Seqs[len(k.Seqs)-1]; k.More && last < upto {
			q.gap = seqGap{last, upto, k.Waiting - min(k.Waiting, uint64(len(k.Seqs)))}
		}
		s.setFailures(q, k.Failures)
		s.requeue(q)
	}
	return p
}

// removePartition removes the lane of a partition and returns it. Its cursor stays where it is.
func (s *scheduler) removePartition(part int) *partition {
	p := s.partitions[part]
	if p == nil {
		return nil
	}
	s.rewind(p, p.handledUpTo())
	for _, q := range p.keys {
		s.addBytes(q, -q.evictFrom(0, minQueuedSeqs))
		p.setReady(q, false)
		s.failingKeys -= min(q.failures, 1)
	}
	p.removed, s.partitions[part] = true, nil
	return p
}

// rewind lets a lane forget the messages after seq, which is not before its top. They have to be read again.
func (s *scheduler) rewind(p *partition, seq uint64) {
	p.reader, p.readSeq, s.needsReaders = nil, seq, true
	for _, q := range p.keys {
		if q.firstSeq() > seq && q.ready {
			p.setReady(q, false)
		}
		s.addBytes(q, -q.dropAfter(seq))
		if q.firstSeq() > seq && !q.running && q.redeliverSeq == 0 {
			p.removeQueue(q)
		}
	}
}

func (s *scheduler) addBytes(q *keyQueue, bytes int) {
	q.bytes, q.partition.bytes, s.bytes = q.bytes+bytes, q.partition.bytes+bytes, s.bytes+bytes
}

func (s *scheduler) setFailures(q *keyQueue, n int) {
	if !q.partition.removed {
		s.failingKeys += min(n, 1) - min(q.failures, 1)
	}
	q.failures = n
}

// setMaxPendingKeys changes how many strands a lane may leave behind.
func (s *scheduler) setMaxPendingKeys(most int) {
	s.maxPendingKeys = most
	for _, p := range s.partitions {
		if p != nil {
			s.markRunnable(p)
		}
	}
}

// offer gives m, which r has read, to the strand of its key. It returns false if there is no room. Then the caller must
// offer m again. With hurry, offer makes room if workers are idle.
func (s *scheduler) offer(r *streamReader, part int, m *Message, hurry bool) bool {
	if r.stopped {
		return true
	}
	if p := s.partitions[part]; p != nil && p.reader == r && m.Sequence > p.readSeq {
		switch q := p.keys[m.Key]; {
		case q != nil && (q.failures > 0 || q.gap.exists()):
			q.addSeq(m.Sequence, s.seqsPerKey())
		case !s.fits(m.size()):
			return hurry && s.evictMessages(m.size()) && s.offer(r, part, m, false)
		default:
			q = p.queueFor(m.Key)
			q.queue = append(q.queue, queuedMsg{m.Sequence, m, m.size()})
			s.addBytes(q, m.size())
			s.requeue(q)
		}
	}
	r.pos = m.Sequence
	if len(s.readers) > 1 {
		s.mergeReaders(r)
	}
	return true
}

func (s *scheduler) fits(size int) bool { return s.bytes == 0 || s.bytes+size <= s.maxBytes }

// evictMessages frees a quarter of the memory and size bytes, as far as it can, and reports whether it has freed any. It does nothing
// if the workers have enough to do. Otherwise a waiting reader would keep messages from them.
func (s *scheduler) evictMessages(size int) bool {
	if s.running >= s.maxWorkers || slices.ContainsFunc(s.ready, s.runnable) {
		return false
	}
	began, goal := s.bytes, s.maxBytes-s.maxBytes/4-size
	list := slices.DeleteFunc(slices.Clone(s.partitions), func(p *partition) bool { return p == nil || p.bytes == 0 })
	for before := -1; s.bytes > goal && s.bytes != before; {
		before = s.bytes
		slices.SortStableFunc(list, func(a, b *partition) int { return cmp.Compare(b.bytes, a.bytes) })
		for i := 0; i < len(list) && s.bytes > goal; i++ {
			s.evictHalf(list[i])
		}
	}
	return s.bytes < began
}

// evictHalf leaves about half of a lane's messages in the stream. No worker can take a strand that is ready.
func (s *scheduler) evictHalf(p *partition) {
	before := p.bytes
	for len(p.ready) > 0 && p.bytes == before && p.pos() > p.highestStarted {
		p.parked = true
		s.rewind(p, p.highestStarted+(p.pos()-p.highestStarted)/2)
	}
	for _, q := range p.notReady {
		keep := 0
		if q.running {
			keep = max(1, q.halfIndex())
		}
		s.addBytes(q, -q.evictFrom(keep, s.seqsPerKey()))
	}
	s.markRunnable(p)
}

// requeue puts a strand that no worker has where it belongs now.
func (s *scheduler) requeue(q *keyQueue) {
	p := q.partition
	switch empty := len(q.queue) == 0; {
	case q.running || q.inRetryQueue:
	case empty && !q.gap.exists() && q.redeliverSeq == 0:
		p.removeQueue(q)
	case p.removed:
	case q.redeliverSeq > 0 || q.failures > 0 && !q.backingOff:
		p.setReady(q, false)
		q.inRetryQueue, s.retryQueue = true, append(s.retryQueue, q)
	case empty && !q.inScanQueue:
		q.inScanQueue, s.scanQueue = true, append(s.scanQueue, q)
	case !empty && !q.backingOff:
		p.setReady(q, true)
	}
	s.markRunnable(p)
}

// markRunnable lets workers take strands of a lane, if it has one for them. It lets a parked lane read again when it needs messages.
func (s *scheduler) markRunnable(p *partition) {
	if !p.inReadyList && s.runnable(p) {
		p.inReadyList, s.ready = true, append(s.ready, p)
	}
	if p.parked && len(p.ready) == 0 && p.pendingWeight < s.maxPendingKeys {
		p.parked, s.needsReaders = false, true
	}
}

// runnable reports whether a worker may take the lane's oldest strand that is ready.
func (s *scheduler) runnable(p *partition) bool {
	return len(p.ready) > 0 && (p.pendingWeight < s.maxPendingKeys || p.ready[0].firstSeq() <= p.highestStarted)
}

// endBackoff ends the rest of a strand.
func (s *scheduler) endBackoff(q *keyQueue) {
	q.backingOff = false
	if !q.removed() {
		s.requeue(q)
	}
}

// queueRedelivery asks for one more attempt at a message of a key that was skipped, unless the key has such a message already.
func (s *scheduler) queueRedelivery(p *partition, key string, seq uint64) {
	if q := p.queueFor(key); q.redeliverSeq == 0 {
		q.redeliverSeq = seq
		s.requeue(q)
	}
}

// hasWork reports whether there is a strand for a worker, and a worker for it.
func (s *scheduler) hasWork() bool {
	for len(s.retryQueue) > 0 && s.retryQueue[0].removed() {
		s.retryQueue = s.retryQueue[1:]
	}
	for len(s.ready) > 0 && !s.runnable(s.ready[0]) {
		s.ready[0].inReadyList, s.ready = false, s.ready[1:]
	}
	return s.running < s.maxWorkers && (len(s.ready) > 0 || s.retryIsNext())
}

// retryIsNext reports whether the next worker gets a strand of late. Handlers that fail often take long, for example until a
// connection times out. So these strands get at most a quarter of the workers, and every other turn.
func (s *scheduler) retryIsNext() bool {
	return len(s.retryQueue) > 0 && s.runningRetries < max(1, s.maxWorkers/4) && (!s.lastWasRetry || len(s.ready) == 0)
}

// take returns a strand, or nil if none is due. The caller must handle its message again if it has one, and otherwise its
// first message.
func (s *scheduler) take() (q *keyQueue) {
	switch {
	case !s.hasWork():
		return nil
	case s.retryIsNext():
		q, s.retryQueue = s.retryQueue[0], s.retryQueue[1:]
		s.runningRetries++
	default:
		p := s.ready[0]
		q, p.inReadyList, s.ready = p.ready[0], false, s.ready[1:]
		p.setReady(q, false)
		p.highestStarted = max(p.highestStarted, q.firstSeq())
		s.markRunnable(p)
	}
	q.running, q.partition.dirty, s.lastWasRetry = true, true, q.inRetryQueue
	q.partition.running++
	s.running++
	return q
}

// A disposition says what has become of a message at a worker.
type disposition int

const (
	postponed disposition = iota // the handler was not called, or was told to stop
	failed
	finished    // the message is handled, skipped, or not in the stream any more
	redelivered // the message was strand.again
)

// release takes back a strand that take has returned. rest: no worker gets its first message before it is woken.
func (s *scheduler) release(q *keyQueue, d disposition, rest bool) {
	if q.inRetryQueue {
		s.runningRetries--
	}
	q.running, q.inRetryQueue, q.backingOff, q.partition.dirty = false, false, q.backingOff || rest, true
	q.partition.running--
	s.running--
	switch d {
	case failed:
		s.setFailures(q, q.failures+1)
		if q.failures >= rereadAfterFailures {
			s.addBytes(q, -q.evictFrom(0, s.seqsPerKey()))
		}
	case finished:
		s.setFailures(q, 0)
		s.addBytes(q, -q.queue[0].size)
		q.queue[0], q.queue = queuedMsg{}, q.queue[1:]
	case redelivered:
		q.redeliverSeq = 0
	}
	s.requeue(q)
}

// rereadAfterFailures is after how many failures each attempt reads the message again, and so notices that it was deleted.
const rereadAfterFailures = 5

// cacheMessage keeps a message of a strand that a worker has read from the stream, if there is room for it.
func (s *scheduler) cacheMessage(q *keyQueue, m *Message) {
	i, ok := slices.BinarySearchFunc(q.queue, m.Sequence, func(e queuedMsg, seq uint64) int { return cmp.Compare(e.seq, seq) })
	if ok && !q.partition.removed && q.queue[i].msg == nil && s.fits(m.size()) {
		q.queue[i].msg, q.queue[i].size = m, m.size()
		s.addBytes(q, m.size())
	}
}

// takeScanQueue returns the strands that wait for a scan. The first has waited longest. The caller must pass each to found.
func (s *scheduler) takeScanQueue() (list []*keyQueue) {
	list, s.scanQueue = slices.DeleteFunc(s.scanQueue, (*keyQueue).removed), nil
	return list
}

// applyScan tells a strand that seqs are all messages of its key after from, up to to.
func (s *scheduler) applyScan(q *keyQueue, from, to uint64, seqs []uint64) {
	q.inScanQueue = false
	if q.removed() {
		return
	}
	if g := &q.gap; g.exists() && from <= g.after && g.after < to {
		for _, seq := range seqs {
			if g.after < seq && seq <= g.upto {
				q.queue, g.count = append(q.queue, queuedMsg{seq: seq}), g.count-min(g.count, 1)
			}
		}
		g.after = to
		if !g.exists() {
			*g = seqGap{}
		}
	}
	s.requeue(q)
}

// unsavedPartitions returns the lanes whose cursor must be stored: something has happened there since the last time,
// or they have passed more than slack messages of other partitions.
func (s *scheduler) unsavedPartitions(slack uint64) (list []*partition) {
	for _, p := range s.partitions {
		if p != nil && (p.dirty || p.handledUpTo() > p.savedSeq+slack) {
			list = append(list, p)
		}
	}
	return list
}
