package election

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// standbys is how many candidates at the head of the queue watch the leader and have a rank. The
// other candidates wait until these have had their chance.
const standbys = 8

const (
	// unknownFor is how long a candidate may stand before it is in the members' view. The view is
	// updated later than the claims.
	unknownFor = 10 * time.Second
	// missedFor is how long the queue keeps a candidate that is not in the members' view. If evidence of
	// its end was wrong, the candidate comes back, and does not say again that it stands.
	missedFor = time.Hour
)

// A queue has the candidates of an election. The leader keeps it.
type queue struct {
	o    *post
	term *Term

	mu         sync.Mutex // guards the fields below
	candidates map[string]*candidate
	preempting bool // Term.servePreemption is running, or has chosen a candidate
}

// A candidate is a node in a queue.
type candidate struct {
	pid      string
	inc      uint64 // the incarnation under which it stands
	priority int
	preempts bool // it has Config.Preempt and a higher priority than the leader
	guest    bool // it is never in the view
	heard    time.Time
	missed   time.Time // since when it is not in the members' view; zero: it is
	told     int       // the rank it was told; -1: none yet
}

// counts reports whether the candidate can take over now.
func (s *candidate) counts() bool { return s.missed.IsZero() || time.Since(s.heard) <= unknownFor }

// enter adds a candidate to the queue, and tells every candidate whose rank changes. If the
// candidate wants to preempt and has a higher priority than the leader, the leader hands over to
// it.
func (q *queue) enter(pid string, m message) {
	q.mu.Lock()
	s := q.candidates[pid]
	if s == nil {
		s = &candidate{pid: pid}
		q.candidates[pid] = s
	}
	s.inc, s.priority, s.told = m.Inc, m.Priority, -1 // -1: it wants an answer
	s.heard, s.missed, s.guest = time.Now(), time.Time{}, m.Guest
	s.preempts = m.Preempt && m.Priority > q.term.e.cfg.Priority
	q.rank()
	start := s.preempts && !q.preempting
	q.preempting = q.preempting || start
	q.mu.Unlock()
	if start {
		exit := q.o.host.Session.Enter() // Leave waits for the goroutine, which ends with the term
		go func() {
			defer exit()
			q.term.servePreemption()
		}()
	}
}

// takePreemptor returns the best candidate that wants to preempt the leader. If there is none, the next request to
// preempt starts [Term.servePreemption] again.
func (q *queue) takePreemptor() (next candidate, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.prune()
	for _, s := range q.order() {
		if s.preempts {
			return *s, true
		}
	}
	q.preempting = false
	return candidate{}, false
}

func (q *queue) remove(pid string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.candidates, pid)
	q.rank()
}

// has reports whether pid stands.
func (q *queue) has(pid string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.prune()
	s := q.candidates[pid]
	return s != nil && s.counts()
}

// first returns the candidate that comes next.
func (q *queue) first() (pid string, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.prune()
	order := q.order()
	if len(order) == 0 {
		return "", false
	}
	return order[0].pid, true
}

// prune notes which candidates are members, and removes those that have another incarnation by now, or
// have been missed for long. The caller holds q.mu.
func (q *queue) prune() {
	v, _ := q.o.host.Members.View()
	for pid, s := range q.candidates {
		switch m, ok := v.Find(pid); {
		case ok && m.Inc == s.inc, s.guest:
			s.missed = time.Time{}
		case m.Inc > s.inc, !s.missed.IsZero() && time.Since(s.missed) > missedFor:
			delete(q.candidates, pid)
		case s.missed.IsZero():
			s.missed = time.Now()
		}
	}
}

// order returns the candidates that can take over now: a higher priority comes first, and then a longer
// time in the fabric.
func (q *queue) order() []*candidate {
	order := make([]*candidate, 0, len(q.candidates))
	for _, s := range q.candidates {
		if s.counts() {
			order = append(order, s)
		}
	}
	slices.SortFunc(order, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.inc, b.inc), cmp.Compare(a.pid, b.pid))
	})
	return order
}

// rank tells every candidate whose rank has changed. The caller holds q.mu.
func (q *queue) rank() {
	q.prune()
	order := q.order()
	for i, s := range order {
		rank := min(i, standbys)
		if s.told == rank {
			continue
		}
		s.told = rank
		q.o.tell(s.pid, message{Op: opRank, Name: q.term.e.cfg.Name, Token: q.term.Token(), Inc: s.inc, Rank: rank, Of: len(order)})
	}
}
