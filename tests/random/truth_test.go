package random

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// mayOutlastItsCause reports whether the manual keeps a problem for a minute or more after the work
// has resumed, and this run has had its cause. See "Problem codes" in docs/troubleshooting.md.
func (r *run) mayOutlastItsCause(code status.Code) bool {
	switch code {
	case status.CodeDeadLetters:
		return r.messages.hasDeadLetters() // the ledger has found a cause for each
	case status.CodeConsumerSkipped:
		return r.stream.hasSkipped()
	case status.CodeLeaderFailing:
		return r.hasWorkers() || len(r.faults) > 0 // a leader that is lost has failed
	case status.CodeWorkFailing, status.CodePreemptionLoop:
		return r.hasWorkers() // only their callbacks fail
	}
	return false
}

// readStatus reads as an operator does, over a new connection.
func (r *run) readStatus() (*status.Fabric, error) {
	nc := r.servers.connect()
	defer nc.Close()
	ctx, cancel := context.WithTimeout(r.t.Context(), r.lease)
	defer cancel()

	r.statusReadBegan = time.Now()
	snapshot, err := status.Read(ctx, status.Config{Conn: nc, Cluster: clusterName, AllLocks: true})
	if err != nil {
		return nil, err
	}
	if r.falsifyStatus != nil {
		r.falsifyStatus(snapshot)
	}
	for _, p := range snapshot.Problems {
		logf("status has the problem %s: %s", p.Code, p.Text)
	}
	if len(snapshot.Unread) > 0 {
		return nil, fmt.Errorf("it lacks %v", snapshot.Unread)
	}
	return snapshot, nil
}

// checkStatusOfRunningWork is for a fabric in which all work has just had an effect.
func (r *run) checkStatusOfRunningWork(actors []*actor) error {
	snapshot, err := r.readStatus()
	if err != nil {
		return err
	}

	for _, p := range snapshot.Problems {
		if !r.mayOutlastItsCause(p.Code) {
			return fmt.Errorf("it has the problem %s although all work runs: %s", p.Code, p.Text)
		}
	}
	for _, a := range actors {
		if m := snapshot.Member(a.node.PID()); m == nil || !a.is(m.PID, m.Incarnation) {
			return fmt.Errorf("it does not list the member %s", a.name)
		}
	}
	return r.compareStatus(actors, snapshot)
}

// compareStatus checks the leaders and holders. actors are on the nodes whose services run.
func (r *run) compareStatus(actors []*actor, snapshot *status.Fabric) error {
	for _, g := range snapshot.Groups {
		for _, holder := range g.Members {
			// A share that is "away" is reserved: the exception to "Work resumes after a fault".
			if holder.Count > 0 && holder.Standing != "away" && !serves(actors, holder.PID, holder.Incarnation) {
				return fmt.Errorf("it shows a former process of %s as a holder in %s", holder.PID, g.Name)
			}
		}
	}

	for _, f := range r.features {
		if f.compareStatus == nil {
			continue
		}
		if err := f.compareStatus(r, actors, snapshot); err != nil {
			return err
		}
	}
	return nil
}

func serves(actors []*actor, pid fabric.PID, incarnation uint64) bool {
	return slices.ContainsFunc(actors, func(a *actor) bool { return a.is(pid, incarnation) })
}

// hasProblemWith reports whether a problem names the election, job or group.
func hasProblemWith(snapshot *status.Fabric, name string) bool {
	return slices.ContainsFunc(snapshot.Problems, func(p status.Problem) bool {
		return p.Election == name || p.Group == name || slices.Contains(p.Also, name)
	})
}
