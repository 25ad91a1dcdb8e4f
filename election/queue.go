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

// A chair is the queue of an election's candidates. The leader keeps it.
type chair struct {
	o    *office
	term *Term

	mu    sync.Mutex // guards queue
	queue map[string]*standing
}

// A standing is one candidate's place in a queue.
type standing struct {
	pid      string
	inc      uint64 // the incarnation under which it stands
	priority int
	guest    bool // it is never in the view
	heard    time.Time
	missed   time.Time // since when it is not in the members' view; zero: it is
	told     int       // the rank it was told; -1: none yet
}

// counts reports whether the candidate can take over now.
func (s *standing) counts() bool { return s.missed.IsZero() || time.Since(s.heard) <= unknownFor }

// enter adds a candidate to the queue, and tells every candidate whose rank changes. If the
// candidate wants to preempt and has a higher priority than the leader, the leader hands over to
// it.
func (c *chair) enter(pid string, m memo) {
	c.mu.Lock()
	s := c.queue[pid]
	if s == nil {
		s = &standing{pid: pid}
		c.queue[pid] = s
	}
	s.inc, s.priority, s.told = m.Inc, m.Priority, -1 // -1: it wants an answer
	s.heard, s.missed, s.guest = time.Now(), time.Time{}, m.Guest
	c.rank()
	stands := c.queue[pid] != nil
	c.mu.Unlock()
	if stands && m.Preempt && m.Priority > c.term.e.cfg.Priority {
		c.term.ask(pid)
	}
}

func (c *chair) remove(pid string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.queue, pid)
	c.rank()
}

// has reports whether pid stands.
func (c *chair) has(pid string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prune()
	s := c.queue[pid]
	return s != nil && s.counts()
}

// first returns the candidate that comes next.
func (c *chair) first() (pid string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prune()
	order := c.order()
	if len(order) == 0 {
		return "", false
	}
	return order[0].pid, true
}

// prune notes which candidates are members, and removes those that have another incarnation by now, or
// have been missed for long. The caller holds c.mu.
func (c *chair) prune() {
	v, _ := c.o.host.Members.View()
	for pid, s := range c.queue {
		switch m, ok := v.Find(pid); {
		case ok && m.Inc == s.inc, s.guest:
			s.missed = time.Time{}
		case m.Inc > s.inc, !s.missed.IsZero() && time.Since(s.missed) > missedFor:
			delete(c.queue, pid)
		case s.missed.IsZero():
			s.missed = time.Now()
		}
	}
}

// order returns the candidates that can take over now: a higher priority comes first, and then a longer
// time in the fabric.
func (c *chair) order() []*standing {
	order := make([]*standing, 0, len(c.queue))
	for _, s := range c.queue {
		if s.counts() {
			order = append(order, s)
		}
	}
	slices.SortFunc(order, func(a, b *standing) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.inc, b.inc), cmp.Compare(a.pid, b.pid))
	})
	return order
}

// rank tells every candidate whose rank has changed. The caller holds c.mu.
func (c *chair) rank() {
	c.prune()
	order := c.order()
	for i, s := range order {
		rank := min(i, standbys)
		if s.told == rank {
			continue
		}
		s.told = rank
		c.o.tell(s.pid, memo{Op: opRank, Name: c.term.e.cfg.Name, Token: c.term.Token(), Inc: s.inc, Rank: rank, Of: len(order)})
	}
}
