package balance

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// simSettings are how a process wants to divide the work, or how a view does.
type simSettings struct {
	kind       string
	partitions int // 0 for indices
}

func simSettingsOf(v *roster.View) simSettings {
	if placement.ParseKind(v.Kind).Partitioned {
		return simSettings{v.Kind, v.Units}
	}
	return simSettings{kind: v.Kind}
}

// newcomerSettings returns the settings of a process that starts.
func (s *sim) newcomerSettings() simSettings {
	if len(s.wrongSettings) > 0 && s.r.IntN(3) == 0 {
		return s.wrongSettings[s.r.IntN(len(s.wrongSettings))]
	}
	return simSettings{s.kind, s.partitions}
}

// configure gives the planner the settings of p, which has seen every member since its own start.
func (p *simProc) configure(planner *viewPlanner, members []*roster.Member) {
	planner.coordinator = coordinatorSettings{
		pid: p.pid, kind: p.settings.kind, partitions: p.settings.partitions,
		fixed: p.settings.partitions > 0, refusalDelay: 2 * simLease * time.Microsecond,
	}
	planner.uptime = map[membershipID]time.Duration{}
	for _, m := range members {
		planner.uptime[membershipOf(m)] = time.Duration(p.s.now-p.startedAt) * time.Microsecond
	}
}

// checkAdmission records a violation if p is a wrong newcomer, and its plan next refuses a member
// that runs with the settings of base.
func (p *simProc) checkAdmission(base, next *roster.View) {
	group := simSettingsOf(base)
	self, listed := base.Find(p.pid)
	admitted := listed && !self.Refused && membershipOf(self) == p.memberRecords[p.pid].id
	if admitted || p.settings == group {
		return
	}

	for _, old := range base.Members {
		if old.Refused || (simSettings{old.Kind, old.Parts}) != group {
			continue
		}
		p.s.admissionChecks++
		if m, _ := next.Find(old.PID); m.Refused && membershipOf(m) == membershipOf(old) {
			p.s.expulsions = append(p.s.expulsions, fmt.Sprintf("at %d %s with %v expels %v", p.s.now, p.pid, p.settings, old))
		}
	}
}

// A third of the processes start with other settings, coordinate like any other, and restart when
// they are refused. They may take over a group in which nobody runs. But they expel no running
// member, no two processes work under different settings, and the group recovers without them.
func TestStrictSimulationOfWrongNewcomers(t *testing.T) {
	natstest.Long(t)
	t.Parallel()
	seed := cmp.Or(*simSeed, rand.Uint64())
	t.Logf("-sim.seed %d", seed)
	const runs = 10
	sticky := placement.Kind{Sticky: true, Mode: placement.StrictIndex}.String()
	checks := 0
	for i := range uint64(runs) {
		s := newSim(seed+i, disabledSafeguards{}, placement.Kind{Partitioned: true, Mode: placement.StrictIndex})
		s.wrongSettings = []simSettings{{s.kind, 2 * s.partitions}, {s.kind, 5}, {sticky, 0}}
		if !s.run(cmp.Or(*simRebalances, 2000) / runs) {
			t.Fatalf("run %d: %d views in %d s\n%s", i, s.rebalances, s.now/1_000_000, s.dump())
		}

		s.wrongSettings = nil
		for _, p := range s.procs {
			if p.settings != s.newcomerSettings() {
				p.start()
			}
		}
		if _, ok := s.heal(60_000_000); !ok {
			t.Fatalf("run %d: a minute after the last fault not everything is held\n%s", i, s.dump())
		}
		if len(s.doubleHolds) > 0 {
			t.Fatalf("run %d: %s", i, s.doubleHolds[0])
		}
		if len(s.expulsions) > 0 {
			t.Fatalf("run %d: %s", i, s.expulsions[0])
		}
		checks += s.admissionChecks
	}
	t.Logf("wrong coordinators decided on a running member %d times", checks)
	if checks < runs {
		t.Errorf("%d such decisions are too few for the test to mean anything", checks)
	}
}
