package election

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/latest"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// Delays of candidates.
const (
	// turnEvery is how much later each rank takes a free claim than the rank before it.
	turnEvery = 5 * time.Millisecond
	// spread is the extra delay for each candidate that competes without a rank. With it, if a
	// thousand compete, about ten of them try before the winner is known.
	spread = 125 * time.Microsecond
	// maxSpread is the largest number of candidates that a rank's delay counts, whatever the leader
	// says.
	maxSpread = 100_000
	// crowd is the number of members above which candidates without a rank wait for a random time.
	crowd = 32
	// A candidate without an answer tells the leader again that it stands: first after askAgain, then
	// after longer and longer waits, up to askSeldom.
	askAgain, askSeldom = time.Second, 10 * time.Second
)

// A place is what a candidate knows of its rank. The zero place means that it knows nothing.
type place struct {
	token uint64 // of the term whose leader sent the rank
	inc   uint64 // the incarnation of this node that the rank is for
	rank  int
	of    int
}

// A candidacy is one node's part in one election, while it campaigns or tries.
type candidacy struct {
	o    *post
	name string

	count int                // campaigns and tries; o.mu guards count and early
	early map[string]message // opStand messages that came before this node's term began

	cfg    latest.Value[Config] // of the newest campaign; the zero Config: none yet
	holder latest.Value[lease.Holder]
	place  latest.Value[place]
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// stand begins a candidacy, or joins the one that exists. The candidacy lasts until leave is
// called.
func (o *post) stand(ctx context.Context, e *Election) (s *candidacy, leave func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	s = o.candidacies[e.cfg.Name]
	if s == nil {
		s = &candidacy{o: o, name: e.cfg.Name, early: map[string]message{}}
		ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
		o.candidacies[s.name] = s
		s.wg.Go(func() { s.run(ctx) })
	}
	s.count++
	return s, func() {
		o.mu.Lock()
		s.count--
		last := s.count == 0
		if last {
			delete(o.candidacies, s.name)
		}
		o.mu.Unlock()
		if last {
			s.cancel()
			s.wg.Wait()
		}
	}
}

// message returns the message that this node stands.
func (s *candidacy) message() message {
	cfg := s.cfg.Get()
	st, _ := s.o.host.Session.State()
	return message{Op: opStand, Name: s.name, Inc: incarnation(st), Priority: cfg.Priority, Preempt: cfg.Preempt, Guest: s.o.host.Session.Guest()}
}

// incarnation returns the incarnation that the session holds, or 0.
func incarnation(st lease.State) uint64 {
	if st.Hold == nil {
		return 0
	}
	return st.Hold.Incarnation
}

// run tells each new leader that this node stands, and repeats it until the leader answers. An
// answer counts even if it comes from a later term than the one known here. run also tells the
// leader again when this node has a new incarnation, because a leader forgets the candidates whose
// incarnation is over. At the end run tells the last leader that this node no longer stands.
func (s *candidacy) run(ctx context.Context) {
	var h lease.Holder
	var inc uint64 // the incarnation that the leader h was told
	var again <-chan time.Time
	due, wait := false, askAgain
	for {
		holder, changed := s.holder.Load()
		at, answered := s.place.Load()
		st, session := s.o.host.Session.State()
		if now := incarnation(st); holder.Token != h.Token || now != 0 && now != inc {
			h, inc, due, wait = holder, now, true, askAgain
		}
		switch {
		case h.PID == "" || h.PID == s.o.me || at.token >= h.Token && at.inc == inc:
			again = nil
		case due:
			s.o.tell(h.PID, s.message())
			again = time.After(wait)
			wait = min(2*wait, askSeldom)
		}
		due = false
		select {
		case <-ctx.Done():
			if h.PID != "" && h.PID != s.o.me {
				s.o.tell(h.PID, message{Op: opWithdraw, Name: s.name})
			}
			return
		case <-changed:
		case <-answered:
		case <-session:
		case <-again:
			due = true
		}
	}
}

// ranked stores the rank in m, unless one from a later leader is known.
func (s *candidacy) ranked(m message) {
	s.place.Update(func(p place) (place, bool) { return place{m.Token, m.Inc, m.Rank, m.Of}, m.Token >= p.token })
}

// policy completes p for a campaign of this candidacy under cfg, or for a try. A try does not wait
// for a leader, so it tells no leader that this node stands.
func (s *candidacy) policy(p lease.Policy, cfg Config) lease.Policy {
	p.Near = s.near
	if own := p.Delay; own != nil {
		p.Delay = func() time.Duration { return max(own(), s.delay()) }
	} else {
		p.Delay = s.delay
	}
	if !p.Free {
		s.cfg.Store(cfg)
		p.Seen = s.holder.Store
	}
	return p
}

// delay returns how long this candidate leaves a free claim to the candidates before it.
func (s *candidacy) delay() time.Duration {
	members := len(s.members())
	switch at := s.place.Get(); {
	case at.token == 0 && members > crowd:
		return rand.N(time.Duration(members) * spread)
	case at.token == 0 && s.holder.Get().PID == "":
		return 0
	case at.token == 0: // others may have a rank
		return standbys * turnEvery
	default:
		return at.turn()
	}
}

// turn returns how long a candidate with this place leaves a free claim to those with a lower rank.
func (p place) turn() time.Duration {
	if p.rank < standbys {
		return time.Duration(max(p.rank, 0)) * turnEvery
	}
	return standbys*turnEvery + rand.N(time.Duration(min(max(p.of, 1), maxSpread))*spread)
}

// near reports whether this candidate watches the leader itself. The other candidates may be many:
// they leave that to the standbys and to the coordinator of the members.
func (s *candidacy) near() (bool, <-chan struct{}) {
	at, changed := s.place.Load()
	if s.o.host.Session.Guest() { // there may be no coordinator
		return true, changed
	}
	if at.token == 0 {
		return len(s.members()) <= crowd, changed
	}
	return at.rank < standbys, changed
}

func (s *candidacy) members() (pids []string) {
	v, _ := s.o.host.Members.View()
	for _, m := range v.Members {
		pids = append(pids, m.PID)
	}
	return pids
}
