package balance

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// Probation keeps a PID in a crash loop from rebalancing the group again and again. Each failure adds a
// strike:
//
//	0 to 2 strikes: the member gets indices at once
//	3 or more:      it must first stay up for 1, 2, 4 ... s, at most Config.Probation
//
// Strikes are cleared when the member leaves without a failure, or strikeTTL after its probation
// has ended.
//
// The view stores the strikes, but only the coordinator knows how long each member has been up. So a new
// coordinator restarts all probations and the time until strikes are cleared.
const (
	// probationStrikes is the number of strikes that puts a PID on probation.
	probationStrikes = 3
	// firstProbation is how long the first probation lasts. Each further strike doubles it.
	firstProbation = time.Second
	// strikeTTL is how long a member must stay up after its probation for its strikes to be cleared.
	strikeTTL = time.Minute
	// maxStrikes is the highest number of strikes that is counted.
	maxStrikes = 32
)

// probationTime returns how long a PID with that many strikes must wait for indices.
func (p viewPlanner) probationTime(strikes int) time.Duration {
	if strikes < probationStrikes || p.maxProbation <= 0 { // the PID needs no probation, or probation is off
		return 0
	}
	wait := firstProbation
	for n := probationStrikes; n < strikes && wait < p.maxProbation; n++ {
		wait *= 2
	}
	return min(wait, p.maxProbation)
}

// A viewIndex indexes a view by PID, because planning looks up every member.
type viewIndex struct {
	members map[string]*roster.Member
	gone    map[string]int // the consecutive failures of each PID that is no longer a member
}

func indexView(v *roster.View) viewIndex {
	h := viewIndex{make(map[string]*roster.Member, len(v.Members)), make(map[string]int, len(v.Gone))}
	for _, m := range v.Members {
		h.members[m.PID] = m
	}
	for _, d := range v.Gone {
		h.gone[d.PID] = d.Strikes // the PID's last departure counts
	}
	return h
}

// strikes returns how many strikes m has, including those of earlier memberships of its PID.
func (p viewPlanner) strikes(before viewIndex, m *roster.Member) int {
	switch old := before.members[m.PID]; {
	case old == nil:
		return before.gone[m.PID]
	case membershipOf(old) == membershipOf(m):
		return old.Strikes
	default:
		return p.departureOf(old).Strikes
	}
}

// departureOf describes how the member old departed. A failure adds no strike if the next incarnation took
// over its reserved indices, because it moved nothing. A member that has left because its work
// failed gets a strike too, but its departure is an orderly one.
func (p viewPlanner) departureOf(old *roster.Member) roster.Departure {
	d := roster.Departure{PID: old.PID, Inc: old.Inc}
	if p.failed == nil {
		return d
	}
	d.Failed, d.By = p.failed(old)
	switch {
	case !d.Failed && !p.workFailed[membershipOf(old)], p.maxProbation <= 0:
	case p.rejoined[membershipOf(old)]:
		d.Strikes = old.Strikes
	default:
		d.Strikes = min(max(old.Strikes, 0)+1, maxStrikes)
	}
	return d
}

// applyProbation sets the strikes of each member of next, and whether it is on probation. A member that has
// passed probation is not put back on it, and neither is the incarnation that takes over its reserved
// indices. Nobody is on probation unless another member can do the work; with PerZone, another member of
// the same zone.
func (p viewPlanner) applyProbation(before, next *roster.View) {
	if p.maxProbation <= 0 { // probation is off
		for _, m := range next.Members {
			m.Strikes, m.Probation = 0, false
		}
		return
	}
	k, index := placement.ParseKind(next.Kind), indexView(before)
	hasWorker := map[string]bool{} // the zones in which a member does the work
	for _, m := range next.Members {
		old := index.members[m.PID]
		continues := old != nil && (membershipOf(old) == membershipOf(m) || p.rejoined[membershipOf(old)])
		up := p.uptime[membershipOf(m)]
		m.Strikes, m.Probation = p.strikes(index, m), false
		wait := p.probationTime(m.Strikes)
		if up >= wait+strikeTTL {
			m.Strikes = 0
		}
		m.Probation = up < wait && (!continues || old.Probation)
		if m.Away { // an absent member cannot pass probation
			m.Probation = continues && old.Probation
		}
		if !m.Away && placement.Workers(m) > 0 {
			hasWorker[k.Zone(m)] = true
		}
	}
	for _, m := range next.Members {
		m.Probation = m.Probation && hasWorker[k.Zone(m)]
	}
}

// nextProbationChange returns the time until the probation of a member with the uptime up ends or its
// strikes are cleared, or 0 if neither will happen.
func (p viewPlanner) nextProbationChange(strikes int, up time.Duration) time.Duration {
	wait := p.probationTime(strikes)
	switch {
	case strikes == 0:
		return 0
	case up < wait:
		return wait - up
	}
	return max(wait+strikeTTL-up, 0)
}
