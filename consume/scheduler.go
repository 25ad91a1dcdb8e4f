package consume

import (
	"cmp"
	"slices"
)

// lanes decides which messages are read, who handles them, and how far each partition has come. It does no
// I/O and has no clock. Its owner must not call two methods at the same time.
type lanes struct {
	all     []*lane // by partition; nil if it is not this member's
	readers []*reader
	limit   int // the most bytes that all queues may have together
	workers int
	near    uint64 // how many messages a lane may read in vain in order to share a reader that is behind it
	// most is the weight of the strands that a lane may leave behind. With 1, a lane handles its messages one at a time
	// and in order.
	most int

	bytes   int
	ready   []*lane   // the lanes with a strand that a worker could take; the first has waited longest
	late    []*strand // the strands that have failed, and can be tried again
	blind   []*strand // the strands that wait for a scan
	running int
	tending int  // how many workers have a strand of late
	tended  bool // the last strand was taken from late
	failing int  // how many strands have failed
	loose   bool // readers or lanes have changed, so place must be called

	top  uint64 // the highest sequence that any reader has passed
	lost uint64 // how many sequences up to top were missing from the stream
}

// A strand keeps the sequences of maxKnown messages that are only in the stream, or of minKnown if memory is short.
const (
	maxKnown = 1024
	minKnown = 8
)

func (ls *lanes) known() int { return max(minKnown, min(maxKnown, ls.limit/overhead/(1+ls.failing))) }

// add adds the lane of a partition that is handled up to upto, except for the open keys.
func (ls *lanes) add(part int, upto uint64, open []openKey) *lane {
	l := &lane{part: part, keys: map[string]*strand{}, read: upto, top: upto, saved: upto}
	ls.all[part], ls.loose = l, true
	for _, o := range open {
		s := l.strand(o.Key)
		for _, seq := range o.Seqs {
			s.queue = append(s.queue, entry{seq: seq})
		}
		if last := o.Seqs[len(o.Seqs)-1]; o.More && last < upto {
			s.gap = gap{last, upto, o.Waiting - min(o.Waiting, uint64(len(o.Seqs)))}
		}
		ls.setTries(s, o.Tries)
		ls.sort(s)
	}
	return l
}

// remove removes the lane of a partition and returns it. Its cursor stays where it is.
func (ls *lanes) remove(part int) *lane {
	l := ls.all[part]
	if l == nil {
		return nil
	}
	ls.rewind(l, l.cursor())
	for _, s := range l.keys {
		ls.grow(s, -s.cut(0, minKnown))
		l.move(s, false)
		ls.failing -= min(s.tries, 1)
	}
	l.over, ls.all[part] = true, nil
	return l
}

// rewind lets a lane forget the messages after seq, which is not before its top. They have to be read again.
func (ls *lanes) rewind(l *lane, seq uint64) {
	l.from, l.read, ls.loose = nil, seq, true
	for _, s := range l.keys {
		if s.first() > seq && s.ready {
			l.move(s, false)
		}
		if ls.grow(s, -s.forget(seq)); s.first() > seq && !s.busy && s.again == 0 {
			l.drop(s)
		}
	}
}

func (ls *lanes) grow(s *strand, bytes int) {
	s.bytes, s.l.bytes, ls.bytes = s.bytes+bytes, s.l.bytes+bytes, ls.bytes+bytes
}

func (ls *lanes) setTries(s *strand, n int) {
	if !s.l.over {
		ls.failing += min(n, 1) - min(s.tries, 1)
	}
	s.tries = n
}

// allow changes how many strands a lane may leave behind.
func (ls *lanes) allow(most int) {
	ls.most = most
	for _, l := range ls.all {
		if l != nil {
			ls.list(l)
		}
	}
}

// offer gives m, which r has read, to the strand of its key. It returns false if there is no room. Then the caller must
// offer m again. With hurry, offer makes room if workers are idle.
func (ls *lanes) offer(r *reader, part int, m *Message, hurry bool) bool {
	if r.over {
		return true
	}
	if l := ls.all[part]; l != nil && l.from == r && m.Sequence > l.read {
		switch s := l.keys[m.Key]; {
		case s != nil && (s.tries > 0 || s.gap.exists()):
			s.note(m.Sequence, ls.known())
		case !ls.fits(m.size()):
			return hurry && ls.shed(m.size()) && ls.offer(r, part, m, false)
		default:
			s = l.strand(m.Key)
			s.queue = append(s.queue, entry{m.Sequence, m, m.size()})
			ls.grow(s, m.size())
			ls.sort(s)
		}
	}
	r.pos = m.Sequence
	if len(ls.readers) > 1 {
		ls.merge(r)
	}
	return true
}

func (ls *lanes) fits(size int) bool { return ls.bytes == 0 || ls.bytes+size <= ls.limit }

// shed frees a quarter of the memory and size bytes, as far as it can, and reports whether it has freed any. It does nothing
// if the workers have enough to do. Otherwise a waiting reader would keep messages from them.
func (ls *lanes) shed(size int) bool {
	if ls.running >= ls.workers || slices.ContainsFunc(ls.ready, ls.free) {
		return false
	}
	began, goal := ls.bytes, ls.limit-ls.limit/4-size
	list := slices.DeleteFunc(slices.Clone(ls.all), func(l *lane) bool { return l == nil || l.bytes == 0 })
	for before := -1; ls.bytes > goal && ls.bytes != before; {
		before = ls.bytes
		slices.SortStableFunc(list, func(a, b *lane) int { return cmp.Compare(b.bytes, a.bytes) })
		for i := 0; i < len(list) && ls.bytes > goal; i++ {
			ls.halve(list[i])
		}
	}
	return ls.bytes < began
}

// halve leaves about half of a lane's messages in the stream. No worker can take a strand that is ready.
func (ls *lanes) halve(l *lane) {
	before := l.bytes
	for len(l.ready) > 0 && l.bytes == before && l.pos() > l.top {
		l.parked = true
		ls.rewind(l, l.top+(l.pos()-l.top)/2)
	}
	for _, s := range l.aside {
		keep := 0
		if s.busy {
			keep = max(1, s.half())
		}
		ls.grow(s, -s.cut(keep, ls.known()))
	}
	ls.list(l)
}

// sort puts a strand that no worker has where it belongs now.
func (ls *lanes) sort(s *strand) {
	l := s.l
	switch empty := len(s.queue) == 0; {
	case s.busy || s.late:
	case empty && !s.gap.exists() && s.again == 0:
		l.drop(s)
	case l.over:
	case s.again > 0 || s.tries > 0 && !s.resting:
		l.move(s, false)
		s.late, ls.late = true, append(ls.late, s)
	case empty && !s.blind:
		s.blind, ls.blind = true, append(ls.blind, s)
	case !empty && !s.resting:
		l.move(s, true)
	}
	ls.list(l)
}

// list lets workers take strands of a lane, if it has one for them. It lets a parked lane read again when it needs messages.
func (ls *lanes) list(l *lane) {
	if !l.waits && ls.free(l) {
		l.waits, ls.ready = true, append(ls.ready, l)
	}
	if l.parked && len(l.ready) == 0 && l.held < ls.most {
		l.parked, ls.loose = false, true
	}
}

// free reports whether a worker may take the lane's oldest strand that is ready.
func (ls *lanes) free(l *lane) bool {
	return len(l.ready) > 0 && (l.held < ls.most || l.ready[0].first() <= l.top)
}

// wake ends the rest of a strand.
func (ls *lanes) wake(s *strand) {
	if s.resting = false; !s.gone() {
		ls.sort(s)
	}
}

// recall asks for one more attempt at a message of a key that was skipped, unless the key has such a message already.
func (ls *lanes) recall(l *lane, key string, seq uint64) {
	if s := l.strand(key); s.again == 0 {
		s.again = seq
		ls.sort(s)
	}
}

// due reports whether there is a strand for a worker, and a worker for it.
func (ls *lanes) due() bool {
	for len(ls.late) > 0 && ls.late[0].gone() {
		ls.late = ls.late[1:]
	}
	for len(ls.ready) > 0 && !ls.free(ls.ready[0]) {
		ls.ready[0].waits, ls.ready = false, ls.ready[1:]
	}
	return ls.running < ls.workers && (len(ls.ready) > 0 || ls.lateIsNext())
}

// lateIsNext reports whether the next worker gets a strand of late. Handlers that fail often take long, for example until a
// connection times out. So these strands get at most a quarter of the workers, and every other turn.
func (ls *lanes) lateIsNext() bool {
	return len(ls.late) > 0 && ls.tending < max(1, ls.workers/4) && (!ls.tended || len(ls.ready) == 0)
}

// take returns a strand, or nil if none is due. The caller must handle its message again if it has one, and otherwise its
// first message.
func (ls *lanes) take() (s *strand) {
	switch {
	case !ls.due():
		return nil
	case ls.lateIsNext():
		s, ls.late = ls.late[0], ls.late[1:]
		ls.tending++
	default:
		l := ls.ready[0]
		s, l.waits, ls.ready = l.ready[0], false, ls.ready[1:]
		l.move(s, false)
		l.top = max(l.top, s.first())
		ls.list(l)
	}
	s.busy, s.l.touched, ls.tended = true, true, s.late
	s.l.running++
	ls.running++
	return s
}

// A verdict says what has become of a message at a worker.
type verdict int

const (
	postponed verdict = iota // the handler was not called, or was told to stop
	failed
	finished // the message is handled, skipped, or not in the stream any more
	repeated // the message was strand.again
)

// put takes back a strand that take has returned. rest: no worker gets its first message before it is woken.
func (ls *lanes) put(s *strand, v verdict, rest bool) {
	if s.late {
		ls.tending--
	}
	s.busy, s.late, s.resting, s.l.touched = false, false, s.resting || rest, true
	s.l.running--
	ls.running--
	switch v {
	case failed:
		ls.setTries(s, s.tries+1)
		if s.tries >= rereadAfter {
			ls.grow(s, -s.cut(0, ls.known()))
		}
	case finished:
		ls.setTries(s, 0)
		ls.grow(s, -s.queue[0].size)
		s.queue[0], s.queue = entry{}, s.queue[1:]
	case repeated:
		s.again = 0
	}
	ls.sort(s)
}

// rereadAfter is after how many failures each attempt reads the message again, and so notices that it was deleted.
const rereadAfter = 5

// fill keeps a message of a strand that a worker has read from the stream, if there is room for it.
func (ls *lanes) fill(s *strand, m *Message) {
	i, ok := slices.BinarySearchFunc(s.queue, m.Sequence, func(e entry, seq uint64) int { return cmp.Compare(e.seq, seq) })
	if ok && !s.l.over && s.queue[i].m == nil && ls.fits(m.size()) {
		s.queue[i].m, s.queue[i].size = m, m.size()
		ls.grow(s, m.size())
	}
}

// sought returns the strands that wait for a scan. The first has waited longest. The caller must pass each to found.
func (ls *lanes) sought() (list []*strand) {
	list, ls.blind = slices.DeleteFunc(ls.blind, (*strand).gone), nil
	return list
}

// found tells a strand that seqs are all messages of its key after from, up to to.
func (ls *lanes) found(s *strand, from, to uint64, seqs []uint64) {
	if s.blind = false; s.gone() {
		return
	}
	if g := &s.gap; g.exists() && from <= g.after && g.after < to {
		for _, seq := range seqs {
			if g.after < seq && seq <= g.upto {
				s.queue, g.count = append(s.queue, entry{seq: seq}), g.count-min(g.count, 1)
			}
		}
		if g.after = to; !g.exists() {
			*g = gap{}
		}
	}
	ls.sort(s)
}

// unsaved returns the lanes whose cursor must be stored: something has happened there since the last time,
// or they have passed more than slack messages of other partitions.
func (ls *lanes) unsaved(slack uint64) (list []*lane) {
	for _, l := range ls.all {
		if l != nil && (l.touched || l.cursor() > l.saved+slack) {
			list = append(list, l)
		}
	}
	return list
}
