package balance

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// simSlowCall is the longest time that the work on one index needs to finish.
const simSlowCall = 900_000

// A simRelease is a partial release, and the token of the view that it answered.
type simRelease struct {
	memberrecord.PartialRelease
	token uint64
}

// working returns the indices that no other process may work on.
func (p *simProc) working() placement.Set {
	if p.finishing == "" {
		return p.ownership.held
	}
	return p.ownership.held.Union(p.finishing)
}

// finishWork stops the work on the lost indices. For some of them that takes a while.
func (p *simProc) finishWork(lost placement.Set) {
	s := p.s
	for i := range lost.All() {
		if s.calm || s.mode == StrictEpoch || s.r.IntN(3) > 0 {
			continue
		}
		slow := placement.Range(i, 1)
		p.finishing = p.finishing.Union(slow)
		p.do(s.r.Int64N(simSlowCall), func() {
			p.finishing = p.finishing.Without(slow)
			if p.leaving {
				p.continueLeave()
			} else {
				p.ackRevocations()
			}
		})
	}
}

func (p *simProc) storeRelease(release memberrecord.PartialRelease) {
	isEmpty := release.Released == "" && release.Finishing == ""
	if !p.earlierBuild && !isEmpty && release != p.release.PartialRelease {
		p.release = simRelease{release, p.token}
		p.writeMemberRecord(false)
	}
}

// beginLeave stops all work. The process then leaves the group, and joins it again.
func (p *simProc) beginLeave() {
	p.leaving = true
	p.finishWork(p.ownership.held)
	p.ownership.held = ""
	p.continueLeave()
}

func (p *simProc) continueLeave() {
	s := p.s
	if p.finishing != "" {
		if p.settings.partitions > 0 {
			p.storeRelease(memberrecord.PartialRelease{Finishing: string(p.finishing)})
		}
		return
	}
	p.writeMemberRecord(true)

	s.memberships++
	p.membership = s.memberships
	p.acking = 0
	p.leaving = false
	p.release = simRelease{}
	p.ownership = ownership{id: membershipID{p.pid, p.inc, p.membership}}
	p.do(s.r.Int64N(20_000), func() { p.writeMemberRecord(false) })
}

// countOutdatedRelease counts the case in which the coordinator p must not believe the record w: an
// index was released under another coordinator, granted back and revoked again, and is in use.
func (p *simProc) countOutdatedRelease(base *roster.View, w simRecord) {
	m, ok := base.Find(w.id.pid)
	if !ok || w.release.Released == "" || membershipOf(m) != w.id || w.release.token == p.coordinatorToken {
		return
	}
	revokedAgain := placement.Set(w.release.Released).Intersect(placement.Set(m.Revoking))
	for _, holder := range p.s.procs {
		if holder.ownership.id == w.id && revokedAgain.Intersect(holder.working()) != "" {
			p.s.outdatedReleases++
		}
	}
}

// An outdated release is too rare for a short run of TestStrictSimulation, so this test continues
// until it has seen several.
func TestStrictSimulationOfOutdatedReleases(t *testing.T) {
	natstest.Long(t)
	t.Parallel()
	const want, maxRuns = 8, 200
	outdated := 0
	for seed := uint64(0); outdated < want; seed++ {
		s := newSim(seed, disabledSafeguards{}, placement.Kind{Partitioned: true, Mode: placement.StrictIndex})
		if !s.run(250) || len(s.doubleHolds) > 0 {
			t.Fatalf("seed %d has stopped after %d views: %q\n%s", seed, s.rebalances, s.doubleHolds, s.dump())
		}
		outdated += s.outdatedReleases
		if seed == maxRuns {
			t.Fatalf("%d outdated releases in %d runs, want %d", outdated, maxRuns, want)
		}
	}
}
