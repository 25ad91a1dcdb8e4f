package balance

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// Probation keeps a PID that comes and goes from moving everybody's work each time:
//
//	                     a failure: one strike more
//	  +-----------------------------------------------------------------+
//	  v                                                                 |
//	0 to 2 strikes: admitted at once                                    |
//	3 or more:      on probation for 1, 2, 4 ... s up to the bound --> admitted
//	  ^                                                                 |
//	  +--- calm after that, or Leave: no strikes any more <-------------+
//
// All of this follows from the view, which has the strikes, and from how long the
// coordinator has seen each member. A new coordinator has seen the members for less time, so
// probations, and the time until strikes are forgotten, begin anew.
const (
	// probationStrikes is the number of strikes that puts a PID on probation.
	probationStrikes = 3
	// firstProbation is how long the first probation lasts. Each further strike doubles it.
	firstProbation = time.Second
	// strikeTTL is how long a member must be there after its probation until its strikes are
	// forgotten.
	strikeTTL = time.Minute
	// maxStrikes is the highest number of strikes that is counted.
	maxStrikes = 32
)

// probationTime returns how long a PID with this number of strikes is given nothing.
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

// A viewIndex is a view, indexed by PID, because each of a thousand members is looked up.
type viewIndex struct {
	members map[string]*roster.Member
	gone    map[string]int // the strikes of the departed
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

// departureOf returns how the member old departed. If its place was kept for the next
// incarnation, its end changed nothing for anybody, and is no strike.
func (p viewPlanner) departureOf(old *roster.Member) roster.Departure {
	d := roster.Departure{PID: old.PID, Inc: old.Inc}
	if p.failed == nil {
		return d
	}
	d.Failed, d.By = p.failed(old)
	switch {
	case !d.Failed || p.maxProbation <= 0:
	case p.rejoined[membershipOf(old)]:
		d.Strikes = old.Strikes
	default:
		d.Strikes = min(max(old.Strikes, 0)+1, maxStrikes)
	}
	return d
}

// applyProbation sets how many strikes each member of next has, and whether it is on probation. A
// member that was admitted stays admitted, and so does the next incarnation in its place. No
// member is held back when nobody else can do the work. Where each zone does all of the
// work, only members of the same zone count.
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
		if m.Away { // an absent member cannot be admitted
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

// nextProbationChange returns after how long admit may decide otherwise about a member that has been
// there for up, or 0 if it will not.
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
