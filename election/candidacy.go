package election

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/latest"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

// These delays keep candidates from all writing a free claim at the same moment.
const (
	// rankDelay is how much later each rank tries to take a free claim than the rank before it.
	rankDelay = 5 * time.Millisecond
	// jitterPerCandidate widens the random delay of unranked candidates. With a thousand candidates, about
	// ten try before the winner is known.
	jitterPerCandidate = 125 * time.Microsecond
	// maxJitterCandidates caps the number of candidates in that calculation, because the leader's message
	// may be forged.
	maxJitterCandidates = 100_000
	// largeFabricSize is the number of members above which a candidate without a rank waits for a random
	// time.
	largeFabricSize = 32
	// A candidate retries its registration until the leader replies, with a backoff between these two
	// delays.
	standRetryDelay, maxStandRetryDelay = time.Second, 10 * time.Second
)

// A rankInfo is the rank that a leader has sent to this candidate. The zero value means that no rank is
// known.
type rankInfo struct {
	token uint64 // of the term whose leader sent the rank
	inc   uint64 // the incarnation of this node that the rank is for
	rank  int
	of    int
}

// A candidacy is the state that all concurrent campaigns and tries of one node for one election share.
type candidacy struct {
	router *signalRouter
	name   string

	refs            int                   // the number of campaigns and tries; router.mu guards refs and earlyCandidates
	earlyCandidates map[string]controlMsg // opStand messages that arrived before this node's term began

	cfg    latest.Value[Config] // of the latest campaign; the zero Config while the node only tries
	holder latest.Value[lease.Holder]
	rank   latest.Value[rankInfo]
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// joinCandidacy returns the node's candidacy for e, and starts it if there is none. It runs until every
// caller has called leave.
//
// A new candidacy waits until the previous one has ended. Otherwise the withdrawal of that one
// could reach the leader after the new registration, and remove it.
func (router *signalRouter) joinCandidacy(ctx context.Context, e *Election) (c *candidacy, leave func()) {
	router.mu.Lock()
	defer router.mu.Unlock()
	c = router.candidacies[e.cfg.Name]
	if c == nil {
		c = &candidacy{router: router, name: e.cfg.Name, earlyCandidates: map[string]controlMsg{}}
		ctx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
		router.candidacies[c.name] = c
		previous := router.endingCandidacies[c.name]
		c.wg.Go(func() {
			if previous != nil {
				previous.wg.Wait()
			}
			c.run(ctx)
		})
	}
	c.refs++
	return c, c.leave
}

// leave ends the candidacy if its caller is the last one, and then waits for the withdrawal.
func (c *candidacy) leave() {
	router := c.router
	router.mu.Lock()
	c.refs--
	last := c.refs == 0
	if last {
		delete(router.candidacies, c.name)
		router.endingCandidacies[c.name] = c
	}
	router.mu.Unlock()
	if !last {
		return
	}

	c.cancel()
	c.wg.Wait()

	router.mu.Lock()
	defer router.mu.Unlock()
	if router.endingCandidacies[c.name] == c {
		delete(router.endingCandidacies, c.name)
	}
}

// standMsg returns the message that registers this node as a candidate.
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

// run registers this node with each new leader, and retries until the leader replies with a rank. A reply
// counts even if it is from a later term than this node knows. run also registers again when the node has a
// new incarnation, because a leader drops candidates whose incarnation has ended. When ctx is done, run
// withdraws from the last leader.
func (c *candidacy) run(ctx context.Context) {
	var h lease.Holder
	var inc uint64 // the incarnation that was sent to the leader h
	var again <-chan time.Time
	due, wait := false, standRetryDelay
	hasRegistered := false // until then, a rank is the reply to an earlier candidacy
	for {
		holder, changed := c.holder.Load()
		at, answered := c.rank.Load()
		st, session := c.router.host.Session.State()
		if now := incarnation(st); holder.Token != h.Token || now != 0 && now != inc {
			h = holder
			inc = now
			due = true
			wait = standRetryDelay
		}
		ranked := hasRegistered && at.token >= h.Token && at.inc == inc
		switch {
		case h.PID == "" || h.PID == c.router.pid || ranked:
			again = nil
		case due:
			c.router.send(h.PID, c.standMsg())
			hasRegistered = true
			again = time.After(wait)
			wait = min(2*wait, maxStandRetryDelay)
		}
		due = false
		select {
		case <-ctx.Done():
			if h.PID != "" && h.PID != c.router.pid {
				st, _ = c.router.host.Session.State() // a call may have registered a newer incarnation
				c.router.send(h.PID, controlMsg{Op: opWithdraw, Name: c.name, Inc: max(inc, incarnation(st))})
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

// storeRank stores the rank in m, unless a later leader has sent one.
func (c *candidacy) storeRank(m controlMsg) {
	c.rank.Update(func(p rankInfo) (rankInfo, bool) { return rankInfo{m.Token, m.Inc, m.Rank, m.Of}, m.Token >= p.token })
}

// policy completes p for a campaign or a try with cfg. A try does not wait for the leader to go, so it does
// not register with it.
func (c *candidacy) policy(p lease.Policy, cfg Config) lease.Policy {
	p.WatchesHolder = c.watchesLeader
	if own := p.Delay; own != nil {
		p.Delay = func() time.Duration { return max(own(), c.claimDelay()) }
	} else {
		p.Delay = c.claimDelay
	}
	if !p.NoWait {
		c.cfg.Store(cfg)
		p.Seen = c.holder.Store
	}
	return p
}

// claimDelay returns how long this candidate waits before it takes a free claim, so that better candidates
// win.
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

// claimDelay returns how long a candidate with this rank waits before it takes a free claim.
func (i rankInfo) claimDelay() time.Duration {
	if i.rank < maxStandbys {
		return time.Duration(max(i.rank, 0)) * rankDelay
	}
	return maxStandbys*rankDelay + rand.N(time.Duration(min(max(i.of, 1), maxJitterCandidates))*jitterPerCandidate)
}

// watchesLeader reports whether this candidate watches the leader's lease itself. There may be thousands of
// candidates, so most leave that to the standbys and to the coordinator of the members. The channel is
// closed when the answer may have changed.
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
