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
	// flapping is the number of strikes that puts a PID on probation.
	flapping = 3
	// firstProbation is how long the first probation lasts. Each further strike doubles it.
	firstProbation = time.Second
	// calm is how long a member must be there after its probation until its strikes are
	// forgotten.
	calm = time.Minute
	// maxStrikes is the highest number of strikes that is counted.
	maxStrikes = 32
)

// probation returns how long a PID with this number of strikes is given nothing.
func (p poll) probation(strikes int) time.Duration {
	if strikes < flapping || p.bound <= 0 { // the PID needs no probation, or probation is off
		return 0
	}
	wait := firstProbation
	for n := flapping; n < strikes && wait < p.bound; n++ {
		wait *= 2
	}
	return min(wait, p.bound)
}

// A past is a view, indexed by PID, because each of a thousand members is looked up.
type past struct {
	members map[string]*roster.Member
	gone    map[string]int // the strikes of the departed
}

func pastOf(v *roster.View) past {
	h := past{make(map[string]*roster.Member, len(v.Members)), make(map[string]int, len(v.Gone))}
	for _, m := range v.Members {
		h.members[m.PID] = m
	}
	for _, d := range v.Gone {
		h.gone[d.PID] = d.Strikes // the PID's last departure counts
	}
	return h
}

// strikes returns how many strikes m has, including those of earlier memberships of its PID.
func (p poll) strikes(before past, m *roster.Member) int {
	switch old := before.members[m.PID]; {
	case old == nil:
		return before.gone[m.PID]
	case identityOf(old) == identityOf(m):
		return old.Strikes
	default:
		return p.depart(old).Strikes
	}
}

// depart returns how the member old departed. If its place was kept for the next
// incarnation, its end changed nothing for anybody, and is no strike.
func (p poll) depart(old *roster.Member) roster.Departure {
	d := roster.Departure{PID: old.PID, Inc: old.Inc}
	if p.failed == nil {
		return d
	}
	d.Failed, d.By = p.failed(old)
	switch {
	case !d.Failed || p.bound <= 0:
	case p.kept[identityOf(old)]:
		d.Strikes = old.Strikes
	default:
		d.Strikes = min(max(old.Strikes, 0)+1, maxStrikes)
	}
	return d
}

// admit sets how many strikes each member of next has, and whether it is on probation. A
// member that was admitted stays admitted, and so does the next incarnation in its place. No
// member is held back when nobody else can do the work. Where each zone does all of the
// work, only members of the same zone count.
func (p poll) admit(before, next *roster.View) {
	if p.bound <= 0 { // probation is off
		for _, m := range next.Members {
			m.Strikes, m.Probation = 0, false
		}
		return
	}
	k, past := placement.ParseKind(next.Kind), pastOf(before)
	others := map[string]bool{} // the zones in which a member does the work
	for _, m := range next.Members {
		old := past.members[m.PID]
		goesOn := old != nil && (identityOf(old) == identityOf(m) || p.kept[identityOf(old)])
		up := p.up[identityOf(m)]
		m.Strikes, m.Probation = p.strikes(past, m), false
		wait := p.probation(m.Strikes)
		if up >= wait+calm {
			m.Strikes = 0
		}
		m.Probation = up < wait && (!goesOn || old.Probation)
		if m.Away { // an absent member cannot be admitted
			m.Probation = goesOn && old.Probation
		}
		if !m.Away && placement.Workers(m) > 0 {
			others[k.Zone(m)] = true
		}
	}
	for _, m := range next.Members {
		m.Probation = m.Probation && others[k.Zone(m)]
	}
}

// patience returns after how long admit may decide otherwise about a member that has been
// there for up, or 0 if it will not.
func (p poll) patience(strikes int, up time.Duration) time.Duration {
	wait := p.probation(strikes)
	switch {
	case strikes == 0:
		return 0
	case up < wait:
		return wait - up
	}
	return max(wait+calm-up, 0)
}
