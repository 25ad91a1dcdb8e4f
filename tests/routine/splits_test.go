package routine

import (
	"math/rand/v2"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const (
	// splitTime exceeds every cell's pause, so work that waits for the healing fails the test.
	splitTime = cutOffServerTimeout + streamPause + 4*time.Second
	// splitSlowdown keeps such a long event about as cheap as the others.
	splitSlowdown = 12

	// cutOffServerTimeout is how long a second connection may stay on a server without routes.
	cutOffServerTimeout = 30 * time.Second
	// outlastedElectionTime is the longest election that the guarantees promise the lease to outlast.
	outlastedElectionTime = 9 * time.Second
	// recoveryTimeout is the limit of the guarantee "Work resumes after a fault".
	recoveryTimeout = 8 * lease
)

// A cut splits the servers, until the cluster is healed. It always concerns that of faultyHost.
type cut func(*memcluster.Cluster)

func isolate(c *memcluster.Cluster)     { c.Isolate(faultyHost) }
func freeze(c *memcluster.Cluster)      { c.Freeze(faultyHost) }
func breakLink(c *memcluster.Cluster)   { c.Break(faultyHost, peerHost) }
func breakOneWay(c *memcluster.Cluster) { c.BreakOneWay(faultyHost, peerHost) }

// resetRoutes differs from isolate in that the servers notice at once, and lose what is in transit.
func resetRoutes(c *memcluster.Cluster) {
	c.Isolate(faultyHost)
	c.ResetRoutes()
}

// stallBriefly makes each kind of cut beside the server that leads everything. Each is healed
// before an election can begin, and loses no bytes.
func (s *system) stallBriefly() {
	s.slowdown.Store(3)
	for _, cut := range []cut{freeze, isolate, breakLink, breakOneWay} {
		cut(s.servers)
		time.Sleep(300*time.Millisecond + rand.N(1200*time.Millisecond))
		s.servers.Heal()
		pauseAbout(2 * time.Second)
	}
}

// cutOffServer returns an event in which a server reaches no other, but keeps its clients. The
// members on its host lose their leases. The others keep theirs, but have connections there too.
func cutOffServer(cut cut, leader int) func(*system) {
	return func(s *system) {
		began := s.prepareFault(leader, splitSlowdown)
		s.timeline.reconnecting = period{from: began, to: time.Now().Add(cutOffServerTimeout)}
		s.awaitElections(began, cut)
		s.timeline.failover = period{from: began, to: time.Now().Add(failoverTimeout)}
		time.Sleep(splitTime)

		healed := time.Now()
		s.heal(began)
		s.timeline.cutOff = s.timeline.fault
		s.awaitOrderReplicas()
		s.timeline.catchingUp = period{from: healed, to: time.Now()}
		s.runAfterRecovery()
	}
}

// freezeServer returns an event in which a server replies to nobody. Its members move to the other
// servers, and keep their leases.
func freezeServer(leader int) func(*system) {
	return func(s *system) {
		began := s.prepareFault(leader, splitSlowdown)
		s.timeline.frozen = period{from: began, to: time.Now().Add(silentServerTimeout)}
		s.timeline.failover = s.timeline.frozen
		s.timeline.reconnecting = period{from: began, to: time.Now().Add(silentServerTimeout + stallTimeout)}
		s.timeline.outages = append(s.timeline.outages, s.timeline.frozen)
		s.awaitElections(began, freeze)
		time.Sleep(time.Until(s.timeline.reconnecting.to) + streamPause + 2*time.Second)

		s.heal(began)
		s.runAfterRecovery()
	}
}

// breakFollowersLink returns an event that cuts between two servers, of which neither leads. All
// members still reach JetStream, and keep their leases.
func breakFollowersLink(cut cut) func(*system) {
	return func(s *system) {
		began := s.prepareFault(thirdHost, splitSlowdown)
		cut(s.servers)
		time.Sleep(failoverTimeout + 3*time.Second)

		s.heal(began)
		s.timeline.brokenLink = s.timeline.fault
		s.timeline.failover = s.timeline.fault
		s.runAfterRecovery()
	}
}

// breakLeadersLink cuts between the leader and one follower. The two then depose each other until
// the third server happens to win, which the manual allows to end any lease. So this event checks
// only that nothing is lost or held twice, and that all work resumes.
func (s *system) breakLeadersLink() {
	began := s.prepareFault(faultyHost, splitSlowdown)
	breakLink(s.servers)
	time.Sleep(lease * 3 / 2)

	s.heal(began)
	s.noteLongOutage(s.timeline.fault)
	s.runAfterRecovery()
}

// heal ends a split, and waits until everything has recovered. A server that returns can cause a
// second election.
func (s *system) heal(splitBegan time.Time) {
	began := time.Now()
	s.servers.Heal()
	s.servers.AwaitLeaders()
	election := period{from: began.Add(-inFlightTime), to: time.Now()}
	s.timeline.outages = append(s.timeline.outages, election)

	s.awaitRecovery(began)
	s.t.Logf("healing: the servers were ready after %v, and the members after %v", election.to.Sub(began), time.Since(began))

	s.timeline.fault = period{from: splitBegan, to: time.Now()}
	switch {
	case s.timeline.slowElection:
		s.noteLongOutage(s.timeline.fault)
	case election.to.Sub(began) > outlastedElectionTime:
		s.noteLongOutage(period{from: election.from, to: time.Now()})
	}
}
