package routine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const (
	// lostHost has the coordinator, another replica and a caller.
	lostHost = 0

	// failoverTimeout is how long the work of a lost host may stand still, apart from an election.
	// The standbys need a lease and a half, and a coordinator that waited by itself would need two.
	failoverTimeout = lease * 17 / 10
	// maxElectionTime is the longest election that the lease is chosen for, with one round of votes.
	maxElectionTime = 9500 * time.Millisecond

	// inFlightTime is how long before or after a step a call can begin, and still be hit by it.
	inFlightTime = 250 * time.Millisecond
)

// A period includes its ends.
type period struct{ from, to time.Time }

func (p period) contains(t time.Time) bool { return !t.Before(p.from) && !t.After(p.to) }

// A timeline says when an event has done what.
type timeline struct {
	serverEnds   []period
	replicaDown  [replicaCount]period
	hostLostAt   time.Time
	electionTime time.Duration // from then until the remaining servers had leaders
}

// timeStep returns the period in which calls can have met step.
func timeStep(step func()) period {
	began := time.Now()
	step()
	return period{from: began.Add(-inFlightTime), to: time.Now().Add(inFlightTime)}
}

// pauseAbout sleeps for d and a little more, so that steps meet renewals and calls at any point.
func pauseAbout(d time.Duration) { time.Sleep(d + rand.N(d/4)) }

// deploy replaces each replica in turn, under the same PID. The first has a backlog to finish.
func (s *system) deploy() {
	s.slowdown.Store(4)
	awaitReplies := s.probeWithBacklog(0)
	s.replaceReplica(0)
	awaitReplies()

	s.slowdown.Store(1)
	for i := 1; i < replicaCount; i++ {
		s.replaceReplica(i)
	}
}

func (s *system) replaceReplica(i int) {
	s.timeline.replicaDown[i] = timeStep(func() {
		s.stopReplica(i)
		s.startReplica(i)
	})
	pauseAbout(time.Second)
}

// handOver moves the leaders of all streams three times, and that of the metadata once.
func (s *system) handOver() {
	for _, stepDown := range []func(){
		s.servers.StepDownStreams, s.servers.StepDownMeta, s.servers.StepDownStreams, s.servers.StepDownStreams,
	} {
		stepDown()
		pauseAbout(2 * time.Second)
	}
}

// restartServers returns an event that restarts each server in turn, when the last has caught up.
func restartServers(stop func(*memcluster.Cluster, int)) func(*system) {
	return func(s *system) {
		// Replica 1 is on host 1, where a reconnect takes a moment: see startProcess.
		awaitReply := s.probeReconnect(1)
		defer awaitReply()

		for i := range memcluster.Size {
			s.timeline.serverEnds = append(s.timeline.serverEnds, timeStep(func() { stop(s.servers, i) }))
			pauseAbout(time.Second)
			s.servers.Start(i)
			s.servers.AwaitReady()
			pauseAbout(2 * time.Second)
		}
	}
}

// A hostLoss takes the server of lostHost, and its processes.
type hostLoss struct {
	end    func(*memcluster.Cluster, int) // says whether the sockets are closed
	leader int                            // the server that leads everything until then
}

func (l hostLoss) happen(s *system) {
	s.slowdown.Store(4)
	s.servers.MoveLeaders(l.leader)
	time.Sleep(time.Second + rand.N(lease/4)) // any time between two renewals

	// The cut keeps the processes from reaching another server.
	s.timeline.hostLostAt = time.Now()
	for _, p := range s.processes() {
		if p.host == lostHost {
			p.lost.Store(true)
			p.link.Cut()
		}
	}
	s.timeline.electionTime = l.endServer(s.t, s.servers)
	time.Sleep(failoverTimeout + 3*time.Second)
}

// endServer ends the server of lostHost, and returns how long the others need to replace its
// leaders. Now and then they need a second round of votes. That can end any lease, so the test is
// skipped.
func (l hostLoss) endServer(t *testing.T, servers *memcluster.Cluster) time.Duration {
	began := time.Now()
	l.end(servers, lostHost)
	servers.AwaitReady()

	took := time.Since(began)
	if took > maxElectionTime {
		t.Skipf("the servers needed %v for their elections, for which the lease is too short", took)
	}
	return took
}

func (s *system) processes() (all []*process) {
	for _, c := range s.callers {
		all = append(all, c.process)
	}
	for i := range replicaCount {
		all = append(all, s.replica(i).process)
	}
	return all
}
