package consume

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var (
	simSteps = flag.Int("sim.steps", 0, "steps of TestLanesSimulation; 0 is 1,600,000, or an eighth of it")
	simSeed  = flag.Uint64("sim.seed", 0, "seed of TestLanesSimulation; 0 is a new one")
)

const simKeys, simParts = 24, 4

// A world is a stream, the records that are stored, and members that share its partitions.
type world struct {
	r        *rand.Rand
	most     int  // lanes.most
	output   bool // progress is stored with outputs, a few at a time
	attempts int  // Config.Attempts

	stream  []string // the key of each message; sequences begin with 1
	killers map[uint64]int
	deleted map[uint64]bool
	broken  map[string]bool // keys whose handlers fail

	stored  [simParts]cursor
	owner   [simParts]*peer
	peers   []*peer
	done    map[uint64]bool     // handled or skipped at least once
	outputs map[uint64]bool     // stored
	next    map[string][]uint64 // what has to be handled next, in order
	crashed bool                // so that messages may be handled again
	faults  []string
}

type peer struct {
	ls            lanes
	busy, resting []*strand
	solo          *strand
}

func simPart(key string) int { return int(key[0]) % simParts }

func newWorld(r *rand.Rand) *world {
	w := &world{
		r: r, most: []int{1, 3, maxOpen}[r.IntN(3)], output: r.IntN(2) == 0, attempts: 1 + r.IntN(4),
		killers: map[uint64]int{}, deleted: map[uint64]bool{}, done: map[uint64]bool{}, outputs: map[uint64]bool{},
		next: map[string][]uint64{}, broken: map[string]bool{},
	}
	for range 3 {
		w.peers = append(w.peers, w.newPeer())
	}
	for part := range w.owner {
		w.give(part, w.peers[r.IntN(3)])
	}
	return w
}

func (w *world) newPeer() *peer {
	return &peer{ls: lanes{all: make([]*lane, simParts), limit: 3000, workers: 1 + w.r.IntN(6), most: w.most, near: uint64(w.r.IntN(2) * w.r.IntN(1000))}}
}

func (w *world) fault(format string, args ...any) {
	w.faults = append(w.faults, fmt.Sprintf(format, args...))
}

func (w *world) give(part int, p *peer) {
	r := w.stored[part]
	w.owner[part] = p
	l := p.ls.add(part, r.upto(), r.Open)
	l.settled = r.upto()
	l.inherit(r, uint64(len(w.stream)), simParts)
}

// step lets one thing happen. busy: messages are published and deleted, members come and go, readers end.
func (w *world) step(busy bool) {
	p := w.peers[w.r.IntN(len(w.peers))]
	if p.ls.loose {
		p.ls.place()
	}
	switch n := w.r.IntN(1000); {
	case n < 60 && busy:
		w.publish()
	case n < 400:
		w.read(p)
	case n < 930:
		w.work(p)
	case n < 960:
		w.scan(p)
	case n < 985:
		for _, l := range p.ls.unsaved(20) {
			w.store(l, w.r.IntN(len(l.results)+1))
		}
	case !busy:
	case n < 990 && len(p.ls.readers) > 0:
		p.ls.end(p.ls.readers[w.r.IntN(len(p.ls.readers))])
	case n < 994 && len(w.stream) > 0:
		if next := w.next[w.stream[w.r.IntN(len(w.stream))]]; len(next) > 0 {
			w.deleted[next[w.r.IntN(len(next))]] = true
		}
	case n < 999:
		w.move(w.r.IntN(simParts), p)
	case w.r.IntN(8) == 0 && p.solo == nil:
		w.crash(p)
	}
}

func (w *world) publish() {
	n, keys := 1, simKeys
	if w.r.IntN(100) == 0 { // readers fall behind
		n, keys = w.r.IntN(300), 1+w.r.IntN(simKeys)
	}
	for range n {
		key := string(rune('a' + w.r.IntN(keys)))
		w.stream = append(w.stream, key)
		w.next[key] = append(w.next[key], uint64(len(w.stream)))
		if w.r.IntN(2000) == 0 {
			w.killers[uint64(len(w.stream))] = 0
		}
	}
}

func (w *world) message(seq uint64) *Message {
	return &Message{Sequence: seq, Key: w.stream[seq-1], Data: make([]byte, w.r.IntN(200))}
}

func (w *world) read(p *peer) {
	if len(p.ls.readers) == 0 {
		return
	}
	r := p.ls.readers[w.r.IntN(len(p.ls.readers))]
	for n, seq := w.r.IntN(20), r.pos+1; n >= 0 && !r.over && seq <= uint64(len(w.stream)); seq++ {
		if w.deleted[seq] {
			continue
		}
		if m := w.message(seq); !p.ls.offer(r, simPart(m.Key), m, w.r.IntN(3) == 0) {
			break
		}
		n--
	}
	if p.ls.bytes > p.ls.limit {
		w.fault("%d bytes are in memory", p.ls.bytes)
	}
}

func (w *world) scan(p *peer) {
	list := p.ls.sought()
	if len(list) == 0 {
		return
	}
	from := list[0].gap.after
	to := min(from+1+uint64(w.r.IntN(300)), uint64(len(w.stream)))
	for _, s := range append(list[1:], list[0]) {
		var seqs []uint64
		for seq := from + 1; seq <= to; seq++ {
			if w.stream[seq-1] == s.key && !w.deleted[seq] {
				seqs = append(seqs, seq)
			}
		}
		p.ls.found(s, from, to, seqs)
	}
}

// work lets a handler begin, and one return.
func (w *world) work(p *peer) {
	if len(p.resting) > 0 && w.r.IntN(4) == 0 {
		p.ls.wake(p.resting[0])
		p.resting = p.resting[1:]
	}
	if p.solo == nil {
		if s := p.ls.take(); s != nil {
			w.begin(p, s)
		}
	}
	if len(p.busy) == 0 || w.r.IntN(3) == 0 {
		return
	}
	i := w.r.IntN(len(p.busy))
	s := p.busy[i]
	if s == p.solo && len(p.busy) > 1 {
		return
	}
	if s == p.solo {
		s.hand.Alone = true
		w.store(s.l, 0)
	}
	seq := s.first()
	if n, ok := w.killers[seq]; ok {
		w.killers[seq] = n + 1
		w.crash(p)
		return
	}
	p.busy, s.hand = slices.Delete(p.busy, i, i+1), hand{}
	if s == p.solo {
		p.solo = nil
		w.store(s.l, 0)
	}
	if w.broken[s.key] || w.r.IntN(20) == 0 {
		p.resting = append(p.resting, s)
		p.ls.put(s, failed, true)
		return
	}
	w.finish(p, s)
}

func (w *world) begin(p *peer, s *strand) {
	l, e := s.l, s.queue[0]
	if e.m == nil && (w.deleted[e.seq] || w.stream[e.seq-1] != s.key) {
		p.ls.put(s, finished, false)
		return
	}
	p.ls.fill(s, w.message(e.seq))
	if slices.ContainsFunc(p.busy, func(o *strand) bool { return o.key == s.key || w.most == 1 && o.l == l }) {
		w.fault("message %d begins beside another that it must wait for", e.seq)
	}
	plan, h := l.judge(e.seq, 0, w.attempts)
	if plan.skip != nil {
		if w.killers[e.seq] == 0 {
			w.fault("message %d is skipped, and has ended no process", e.seq)
		}
		w.finish(p, s)
		return
	}
	if plan.solo {
		p.solo = s
	}
	if p.busy, s.hand, l.begun = append(p.busy, s), h, true; plan.note {
		w.store(l, 0)
	}
}

// finish is called when the first message of a strand is handled or skipped.
func (w *world) finish(p *peer, s *strand) {
	seq := s.first()
	next := slices.DeleteFunc(w.next[s.key], func(at uint64) bool { return at < seq && w.deleted[at] })
	switch {
	case w.done[seq] && !w.crashed:
		w.fault("message %d was handled again without a crash", seq)
	case w.done[seq]:
	case len(next) == 0 || next[0] != seq:
		w.fault("message %d was handled out of order; next are %v", seq, next)
	default:
		next = next[1:]
	}
	if w.done[seq], w.next[s.key] = true, next; w.output {
		s.l.results = append(s.l.results, result{seq: seq, key: s.key})
	}
	p.ls.put(s, finished, false)
}

// store stores the record of a lane, with its first n results.
func (w *world) store(l *lane, n int) {
	for _, res := range l.results[:n] {
		if w.outputs[res.seq] {
			w.fault("the output of message %d is stored twice", res.seq)
		}
		w.outputs[res.seq] = true
	}
	r := l.after(n)
	for _, res := range l.results[:n] {
		if l.settled = max(l.settled, res.seq); w.most == 1 && res.seq > r.Seq {
			w.fault("release 0.2.0 would store the output of message %d again", res.seq)
		}
	}
	if len(r.Open) > 2*w.most && !w.output {
		w.fault("a record has %d open keys", len(r.Open))
	}
	r.Busy, r.Hand = l.begun && !l.over, l.hands(r.Seq)
	w.stored[l.part], l.results, l.saved, l.touched = r, l.results[n:], r.upto(), n < len(l.results)
}

// move gives a partition to p, when the handlers of its owner have returned.
func (w *world) move(part int, p *peer) {
	from := w.owner[part]
	if from == p {
		return
	}
	l := from.ls.remove(part)
	for l.running > 0 && w.owner[part] == from && slices.Contains(w.peers, from) {
		w.work(from)
	}
	if slices.Contains(w.peers, from) {
		w.store(l, len(l.results))
		w.give(part, p)
	}
}

// crash replaces a member by a new one that has nothing.
func (w *world) crash(p *peer) {
	w.crashed = true
	w.peers[slices.Index(w.peers, p)] = w.newPeer()
	for part, o := range w.owner {
		if o == p {
			w.give(part, w.peers[w.r.IntN(len(w.peers))])
		}
	}
}

// settle lets the members work until the messages of all keys that are not broken are handled.
func (w *world) settle() {
	left := func() (n int) {
		for key, next := range w.next {
			if !w.broken[key] && slices.ContainsFunc(next, func(seq uint64) bool { return !w.deleted[seq] }) {
				n++
			}
		}
		return n
	}
	for n := 0; left() > 0 && n < 4000 && len(w.faults) == 0; n++ {
		for range 100 {
			w.step(false)
		}
	}
	if n := left(); n > 0 {
		w.fault("%d keys have messages that were not handled; broken are %v", n, w.broken)
	}
}

// run lets things happen for a while, and checks the result.
func (w *world) run() {
	if w.most > 2 {
		w.broken["a"], w.broken["e"] = true, true // of one partition
	}
	for range 20_000 {
		w.step(true)
	}
	w.settle()
	clear(w.broken)
	w.settle()
	for _, p := range w.peers {
		bytes := 0
		for _, l := range p.ls.all {
			if l != nil {
				for _, s := range l.keys {
					for _, e := range s.queue {
						bytes += e.size
					}
				}
			}
		}
		if bytes != p.ls.bytes || len(p.busy) != p.ls.running || len(p.ls.readers) > maxReaders {
			w.fault("%d bytes are counted as %d, %d workers as %d", bytes, p.ls.bytes, len(p.busy), p.ls.running)
		}
	}
	for range 5000 { // what a crash has taken back is handled again
		w.step(false)
	}
	for part, p := range w.owner {
		l := p.ls.all[part]
		w.store(l, len(l.results))
	}
	for i, key := range w.stream {
		if seq := uint64(i + 1); w.output && w.stored[simPart(key)].covers(key, seq) && !w.outputs[seq] && !w.deleted[seq] {
			w.fault("message %d has no output", seq)
		}
	}
	for seq, n := range w.killers {
		if n > w.attempts+4 { // a crash that comes by surprise is not noted
			w.fault("message %d has ended %d processes", seq, n)
		}
	}
}

// Members share a stream, take partitions over from each other, crash and lose readers. Keys fail for good, and messages
// are deleted or end their process. Every other message is handled, those of a key in order, and again only after a crash.
// Each output is stored once.
func TestLanesSimulation(t *testing.T) {
	seed := cmp.Or(*simSeed, rand.Uint64())
	r := rand.New(rand.NewPCG(seed, 0))
	messages, killers := 0, 0
	for steps := 0; steps < cmp.Or(*simSteps, natstest.Fewer(1_600_000)); steps += 20_000 {
		w := newWorld(r)
		if w.run(); len(w.faults) > 0 {
			t.Fatalf("seed %d, %d open keys, output %v: %d faults, first: %s", seed, w.most, w.output, len(w.faults), w.faults[0])
		}
		messages, killers = messages+len(w.stream), killers+len(w.killers)
	}
	t.Logf("seed %d: %d messages, %d of which ended their process", seed, messages, killers)
}

// If all readers are taken, a lane shares one that is behind it, however far, and never one that is ahead.
func TestAllReadersTaken(t *testing.T) {
	ls := lanes{all: make([]*lane, maxReaders+2)}
	for part := range maxReaders {
		ls.add(part, uint64(1000*(part+1)), nil)
	}
	ls.place()
	between, first := ls.add(maxReaders, 1999, nil), ls.add(maxReaders+1, 999, nil)
	if ls.place(); between.from != ls.all[0].from || first.from != nil {
		t.Errorf("the lanes at 1999 and 999 have the readers %+v and %+v, want the one at 1000 and none", between.from, first.from)
	}
}
