package random

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/status"
)

// vacancyTolerance is how long the manual lets a service have no leader without a problem.
const vacancyTolerance = 5 * time.Second

// A stoppage is the end of all processes that may lead, after which work stands still.
type stoppage struct {
	run       *run
	crashed   bool // otherwise they have left in good order
	hosts     []*host
	survivors []*actor // on the nodes that may not lead, if the plan has roles
}

// checkStoppage checks that status reports the work that stands still. That must not change while
// the PIDs are in a restart loop, in which each process leaves before it has started any work.
func (r *run) checkStoppage(d *dice) {
	s := &stoppage{run: r, crashed: d.chance(60)}
	s.stopProcesses(d)
	time.Sleep(r.lease + vacancyTolerance)

	r.effects.clear()
	if err := r.offerWork(r.newActor(r.t.Context(), r.hosts[0].process(), "checker", d.split())); err != nil {
		failf("%v", err)
	}
	time.Sleep(r.lease)
	s.checkStatus("after the stoppage")

	for _, h := range s.hosts {
		if d.chance(40) {
			continue
		}
		idle := r.newActor(r.t.Context(), h.startIdleProcess(), "operator", d.split())
		idle.patient = true
		s.checkStatus("while " + idle.name + " is idle")
		idle.endNode("Node.Leave", idle.node.Leave)
		s.checkStatus("after " + idle.name + " has left")
	}
}

func (s *stoppage) stopProcesses(d *dice) {
	logf("a stoppage begins (crash: %t)", s.crashed)
	for i, a := range s.run.checkers(d) {
		if !a.mayLead {
			s.survivors = append(s.survivors, a)
			continue
		}

		s.hosts = append(s.hosts, s.run.hosts[i])
		if s.crashed {
			a.link.Sever()
			a.patient = false // so that it does not wait long for the server
			a.endInBackground()
		} else {
			a.endNode("Node.Leave", a.node.Leave)
		}
	}
}

func (s *stoppage) checkStatus(when string) {
	snapshot, err := s.run.readStatus()
	if err == nil {
		err = s.checkProblems(snapshot)
	}
	if err == nil {
		err = s.run.compareStatus(s.survivors, snapshot)
	}
	if err != nil {
		failf("wrong status %s: %v", when, err)
	}
}

func (s *stoppage) checkProblems(snapshot *status.Fabric) error {
	for _, f := range s.run.features {
		if f.stalled == nil {
			continue
		}
		for _, name := range f.stalled(s) {
			if !hasProblemWith(snapshot, name) {
				return fmt.Errorf("%s stands still, but no problem names it", name)
			}
		}
	}

	for _, p := range snapshot.Problems {
		invented := p.Code == status.CodeMemberFailed || p.Code == status.CodeNoLeader && !s.run.electionService
		if invented && !s.crashed {
			return fmt.Errorf("it has the problem %s although nothing has crashed: %s", p.Code, p.Text)
		}
	}
	return nil
}
