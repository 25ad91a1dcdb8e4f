package consume

import (
	"cmp"
	"slices"
)

const (
	// maxReaders is how many times a member may read the stream in parallel.
	maxReaders = 4
	// together is how close two readers must be before one of them takes over the lanes of the other.
	together = 100
)

// A reader reads the stream in order, for the lanes that have it in their field from.
type reader struct {
	pos  uint64 // the reader has passed all messages up to this sequence
	over bool   // the reader has ended
	stop func()
}

// place gives a reader to each lane that needs one. It returns the new readers: the caller must start each
// of them after its pos.
func (ls *lanes) place() (begin []*reader) {
	ls.loose = false
	used := map[*reader]bool{}
	var need []*lane
	for _, l := range ls.all {
		switch {
		case l == nil:
		case l.from != nil:
			used[l.from] = true
		case !l.parked:
			need = append(need, l)
		}
	}
	slices.SortStableFunc(need, func(a, b *lane) int { return cmp.Compare(b.read, a.read) })
	for len(need) > 0 {
		l := need[0]
		full := len(ls.readers) == maxReaders
		if r := ls.behind(l.read); r != nil && (full || l.read-r.pos <= ls.near) {
			l.from, used[r], need = r, true, need[1:]
			continue
		}
		if full { // no reader is free, so the lane waits until one ends
			need = need[1:]
			continue
		}
		n := 1 // the reader serves all lanes that are near; the last free reader serves all that need one
		for n < len(need) && (len(ls.readers) == maxReaders-1 || l.read-need[n].read <= ls.near) {
			n++
		}
		r := &reader{pos: need[n-1].read}
		for _, l := range need[:n] {
			l.from = r
		}
		used[r], need = true, need[n:]
		ls.readers, begin = append(ls.readers, r), append(begin, r)
	}
	for _, r := range slices.Clone(ls.readers) {
		if !used[r] {
			ls.end(r)
		}
	}
	return begin
}

// behind returns the reader closest to pos among those that have not passed it.
func (ls *lanes) behind(pos uint64) (best *reader) {
	for _, r := range ls.readers {
		if r.pos <= pos && (best == nil || r.pos > best.pos) {
			best = r
		}
	}
	return best
}

// end ends a reader. Its lanes need another one, and lanes that wait for a reader can get one.
func (ls *lanes) end(r *reader) {
	r.over, ls.loose = true, true
	ls.readers = slices.DeleteFunc(ls.readers, func(o *reader) bool { return o == r })
	for _, l := range ls.all {
		if l != nil && l.from == r {
			l.leave()
		}
	}
	if r.stop != nil {
		r.stop()
	}
}

// pass notes that r has come to seq. The sequences that it jumped over are no longer in the stream.
func (ls *lanes) pass(r *reader, seq uint64) {
	if known := max(r.pos, ls.top); seq > known {
		ls.lost, ls.top = ls.lost+seq-known-1, seq
	}
}

// merge joins two readers that have come close to each other. The one that is ahead ends, and the other
// serves its lanes. These ignore the messages that they already have.
func (ls *lanes) merge(r *reader) {
	for _, o := range ls.readers {
		ahead, rear := r, o
		if o.pos > r.pos {
			ahead, rear = o, r
		}
		if o == r || ahead.pos-rear.pos > together {
			continue
		}
		for _, l := range ls.all {
			if l != nil && l.from == ahead {
				l.leave()
				l.from = rear
			}
		}
		ls.end(ahead)
		return
	}
}
