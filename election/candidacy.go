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
	// rankDelay is how much later each rank takes a free claim than the rank before it.
	rankDelay = 5 * time.Millisecond
	// jitterPerCandidate is the extra delay for each candidate that competes without a rank. With it, if a
	// thousand compete, about ten of them try before the winner is known.
	jitterPerCandidate = 125 * time.Microsecond
	// maxJitterCandidates is the largest number of candidates that a rank's delay counts, whatever the leader
	// says.
	maxJitterCandidates = 100_000
	// largeFabricSize is the number of members above which candidates without a rank wait for a random time.
	largeFabricSize = 32
	// A candidate without an answer tells the leader again that it stands: first after askAgain, then
	// after longer and longer waits, up to askSeldom.
	standRetryDelay, maxStandRetryDelay = time.Second, 10 * time.Second
)

// A rankInfo is what a candidate knows of its rank. The zero place means that it knows nothing.
type rankInfo struct {
	token uint64 // of the term whose leader sent the rank
	inc   uint64 // the incarnation of this node that the rank is for
	rank  int
	of    int
}

// A candidacy is one node's part in one election, while it campaigns or tries.
type candidacy struct {
	router *signalRouter
	name   string

	refs            int                   // campaigns and tries; o.mu guards count and early
	earlyCandidates map[string]controlMsg // opStand messages that came before this node's term began

	cfg    latest.Value[Config] // of the newest campaign; the zero Config: none yet
	holder latest.Value[lease.Holder]
	rank   latest.Value[rankInfo]
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// joinCandidacy begins a candidacy, or joins the one that exists. The candidacy lasts until leave is
// called.
func (router *signalRouter) joinCandidacy(ctx context.Context, e *Election) (c *candidacy, leave func()) {
	router.mu.Lock()
	defer router.mu.Unlock()
	c = router.candidacies[e.cfg.Name]
	if c == nil {
		c = &candidacy{router: router, name: e.cfg.Name, earlyCandidates: map[string]controlMsg{}}
		ctx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
		router.candidacies[c.name] = c
		c.wg.Go(func() { c.run(ctx) })
	}
	c.refs++
	return c, func() {
		router.mu.Lock()
		c.refs--
		last := c.refs == 0
		if last {
			delete(router.candidacies, c.name)
		}
		router.mu.Unlock()
		if last {
			c.cancel()
			c.wg.Wait()
		}
	}
}

// standMsg returns the message that this node stands.
func (c *candidacy) standMsg() controlMsg {
	cfg := c.cfg.Get()
	st, _ := c.router.host.Session.State()
	return controlMsg{Op: opStand, Name: c.name, Inc: incarnation(st), Priority: cfg.Priority, Preempt: cfg.Preempt, Guest: c.router.host.Session.Guest()}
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
func (c *candidacy) run(ctx context.Context) {
	var h lease.Holder
	var inc uint64 // the incarnation that the leader h was told
	var again <-chan time.Time
	due, wait := false, standRetryDelay
	for {
		holder, changed := c.holder.Load()
		at, answered := c.rank.Load()
		st, session := c.router.host.Session.State()
		if now := incarnation(st); holder.Token != h.Token || now != 0 && now != inc {
			h, inc, due, wait = holder, now, true, standRetryDelay
		}
		switch {
		case h.PID == "" || h.PID == c.router.pid || at.token >= h.Token && at.inc == inc:
			again = nil
		case due:
			c.router.send(h.PID, c.standMsg())
			again = time.After(wait)
			wait = min(2*wait, maxStandRetryDelay)
		}
		due = false
		select {
		case <-ctx.Done():
			if h.PID != "" && h.PID != c.router.pid {
				c.router.send(h.PID, controlMsg{Op: opWithdraw, Name: c.name})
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

// storeRank stores the rank in m, unless one from a later leader is known.
func (c *candidacy) storeRank(m controlMsg) {
	c.rank.Update(func(p rankInfo) (rankInfo, bool) { return rankInfo{m.Token, m.Inc, m.Rank, m.Of}, m.Token >= p.token })
}

// policy completes p for a campaign of this candidacy under cfg, or for a try. A try does not wait
// for a leader, so it tells no leader that this node stands.
func (c *candidacy) policy(p lease.Policy, cfg Config) lease.Policy {
	p.Near = c.watchesLeader
	if own := p.Delay; own != nil {
		p.Delay = func() time.Duration { return max(own(), c.claimDelay()) }
	} else {
		p.Delay = c.claimDelay
	}
	if !p.Free {
		c.cfg.Store(cfg)
		p.Seen = c.holder.Store
	}
	return p
}

// claimDelay returns how long this candidate leaves a free claim to the candidates before it.
func (c *candidacy) claimDelay() time.Duration {
	members := len(c.memberPIDs())
	switch at := c.rank.Get(); {
	case at.token == 0 && members > largeFabricSize:
		return rand.N(time.Duration(members) * jitterPerCandidate)
	case at.token == 0 && c.holder.Get().PID == "":
		return 0
	case at.token == 0: // others may have a rank
		return maxStandbys * rankDelay
	default:
		return at.claimDelay()
	}
}

// claimDelay returns how long a candidate with this place leaves a free claim to those with a lower rank.
func (p rankInfo) claimDelay() time.Duration {
	if p.rank < maxStandbys {
		return time.Duration(max(p.rank, 0)) * rankDelay
	}
	return maxStandbys*rankDelay + rand.N(time.Duration(min(max(p.of, 1), maxJitterCandidates))*jitterPerCandidate)
}

// watchesLeader reports whether this candidate watches the leader itself. The other candidates may be many:
// they leave that to the standbys and to the coordinator of the members.
func (c *candidacy) watchesLeader() (bool, <-chan struct{}) {
	at, changed := c.rank.Load()
	if c.router.host.Session.Guest() { // there may be no coordinator
		return true, changed
	}
	if at.token == 0 {
		return len(c.memberPIDs()) <= largeFabricSize, changed
	}
	return at.rank < maxStandbys, changed
}

func (c *candidacy) memberPIDs() (pids []string) {
	v, _ := c.router.host.Members.View()
	for _, m := range v.Members {
		pids = append(pids, m.PID)
	}
	return pids
}
