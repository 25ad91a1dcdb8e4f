package election

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// maxStandbys is how many candidates at the head of the queue watch the leader and have a rank. The
// other candidates wait until these have had their chance.
const maxStandbys = 8

const (
	// joinGracePeriod is how long a candidate may stand before it is in the members' view. The view is
	// updated later than the claims.
	joinGracePeriod = 10 * time.Second
	// missingCandidateTTL is how long the queue keeps a candidate that is not in the members' view. If evidence of
	// its end was wrong, the candidate comes back, and does not say again that it stands.
	missingCandidateTTL = time.Hour
)

// A candidateQueue has the candidates of an election. The leader keeps it.
type candidateQueue struct {
	router *signalRouter
	term   *Term

	mu         sync.Mutex // guards the fields below
	candidates map[string]*candidate
	preempting bool // Term.servePreemption is running, or has chosen a candidate
}

// A candidate is a node in a queue.
type candidate struct {
	pid          string
	inc          uint64 // the incarnation under which it stands
	priority     int
	preempts     bool // it has Config.Preempt and a higher priority than the leader
	guest        bool // it is never in the view
	registeredAt time.Time
	missingSince time.Time // since when it is not in the members' view; zero: it is
	sentRank     int       // the rank it was told; -1: none yet
}

// eligible reports whether the candidate can take over now.
func (c *candidate) eligible() bool {
	return c.missingSince.IsZero() || time.Since(c.registeredAt) <= joinGracePeriod
}

// add adds a candidate to the queue, and tells every candidate whose rank changes. If the
// candidate wants to preempt and has a higher priority than the leader, the leader hands over to
// it.
func (q *candidateQueue) add(pid string, m controlMsg) {
	q.mu.Lock()
	c := q.candidates[pid]
	if c == nil {
		c = &candidate{pid: pid}
		q.candidates[pid] = c
	}
	c.inc, c.priority, c.sentRank = m.Inc, m.Priority, -1 // -1: it wants an answer
	c.registeredAt, c.missingSince, c.guest = time.Now(), time.Time{}, m.Guest
	c.preempts = m.Preempt && m.Priority > q.term.e.cfg.Priority
	q.sendRanks()
	start := c.preempts && !q.preempting
	q.preempting = q.preempting || start
	q.mu.Unlock()
	if start {
		exit := q.router.host.Session.Enter() // Leave waits for the goroutine, which ends with the term
		go func() {
			defer exit()
			q.term.servePreemption()
		}()
	}
}

// takePreemptor returns the best candidate that wants to preempt the leader. If there is none, the next request to
// preempt starts [Term.servePreemption] again.
func (q *candidateQueue) takePreemptor() (next candidate, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.prune()
	for _, c := range q.sorted() {
		if c.preempts {
			return *c, true
		}
	}
	q.preempting = false
	return candidate{}, false
}

func (q *candidateQueue) remove(pid string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.candidates, pid)
	q.sendRanks()
}

// has reports whether pid stands.
func (q *candidateQueue) has(pid string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.prune()
	c := q.candidates[pid]
	return c != nil && c.eligible()
}

// first returns the candidate that comes next.
func (q *candidateQueue) first() (pid string, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.prune()
	order := q.sorted()
	if len(order) == 0 {
		return "", false
	}
	return order[0].pid, true
}

// prune notes which candidates are members, and removes those that have another incarnation by now, or
// have been missed for long. The caller holds q.mu.
func (q *candidateQueue) prune() {
	v, _ := q.router.host.Members.View()
	for pid, c := range q.candidates {
		switch m, ok := v.Find(pid); {
		case ok && m.Inc == c.inc, c.guest:
			c.missingSince = time.Time{}
		case m.Inc > c.inc, !c.missingSince.IsZero() && time.Since(c.missingSince) > missingCandidateTTL:
			delete(q.candidates, pid)
		case c.missingSince.IsZero():
			c.missingSince = time.Now()
		}
	}
}

// sorted returns the candidates that can take over now: a higher priority comes first, and then a longer
// time in the fabric.
func (q *candidateQueue) sorted() []*candidate {
	order := make([]*candidate, 0, len(q.candidates))
	for _, c := range q.candidates {
		if c.eligible() {
			order = append(order, c)
		}
	}
	slices.SortFunc(order, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.inc, b.inc), cmp.Compare(a.pid, b.pid))
	})
	return order
}

// sendRanks tells every candidate whose rank has changed. The caller holds q.mu.
func (q *candidateQueue) sendRanks() {
	q.prune()
	order := q.sorted()
	for i, c := range order {
		rank := min(i, maxStandbys)
		if c.sentRank == rank {
			continue
		}
		c.sentRank = rank
		q.router.send(c.pid, controlMsg{Op: opRank, Name: q.term.e.cfg.Name, Token: q.term.Token(), Inc: c.inc, Rank: rank, Of: len(order)})
	}
}
