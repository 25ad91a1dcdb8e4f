package routine

import (
	"slices"
	"time"
)

// inFlightTime is how long before or after a step a call can begin, and still be hit by it.
const inFlightTime = 250 * time.Millisecond

// A period includes its ends. The zero period is over before any run.
type period struct{ from, to time.Time }

func (p period) contains(t time.Time) bool { return !t.Before(p.from) && !t.After(p.to) }

// overlap returns how much time p and q have in common.
func (p period) overlap(q period) time.Duration {
	from, to := later(p.from, q.from), earlier(p.to, q.to)
	return max(to.Sub(from), 0)
}

// lengthWithout returns the length of the part of p that is in none of the excused periods.
func (p period) lengthWithout(excused ...period) time.Duration {
	var length time.Duration
	next := p.from // the time before it has been counted or excused
	for _, e := range slices.SortedFunc(slices.Values(excused), func(a, b period) int { return a.from.Compare(b.from) }) {
		length += p.overlap(period{from: next, to: e.from})
		next = later(next, e.to)
	}
	return length + p.overlap(period{from: next, to: p.to})
}

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// timeStep returns the period in which calls can have met step.
func timeStep(step func()) period {
	began := time.Now()
	step()
	return period{from: began.Add(-inFlightTime), to: time.Now().Add(inFlightTime)}
}

// A timeline says when an event has done what. Only that can excuse a failure or a pause.
type timeline struct {
	traffic     period
	serverEnds  []period
	replicaDown [replicaCount]period

	// outages has the periods in which a healthy member may get no reply from JetStream, as during
	// an election among the servers.
	outages []period
	// longOutage is one of them that the lease need not outlast. It includes the recovery.
	longOutage period
	// slowElection is set if the election after the fault was too slow for the lease. The long
	// outage then begins with the fault.
	slowElection bool

	// fault lasts from the loss of a host, or from a split, until everything has recovered.
	fault period
	// reconnecting is when a healthy member may still have a second connection, that of a consumer
	// group or of Node.JetStream, to the server of faultyHost, and get nothing through it.
	reconnecting period

	// cutOff is when the processes of faultyHost have no way to the other hosts.
	cutOff period
	// catchingUp is when its server is back, but still lacks messages of the group's stream.
	catchingUp period
	// frozen is when they keep their leases, but may not have left their frozen server yet.
	frozen period
	// brokenLink is when those of faultyHost and peerHost have no way to each other.
	brokenLink period
	// failover is when a call that names no receiver may still go to one that it cannot reach.
	failover period
}

// outagesAnd returns the outages, and further periods that excuse a pause.
func (tl *timeline) outagesAnd(more ...period) []period { return slices.Concat(tl.outages, more) }

// cutOffPeriod returns when the processes of host are cut off.
func (tl *timeline) cutOffPeriod(host int) period {
	if host != faultyHost {
		return period{}
	}
	return tl.cutOff
}

// groupExcuses returns when a member of the consumer group may stand still, apart from outages.
// That depends on the servers to which its node and its group were connected before the fault.
func (tl *timeline) groupExcuses(nodeServer, groupServer int) (excused []period) {
	if nodeServer == faultyHost || groupServer == faultyHost {
		excused = append(excused, tl.reconnecting)
	}
	// The servers place a reader's consumer at random, and each one across a broken link costs
	// 10 s. So no limit would always hold at the ends of that link.
	if groupServer == faultyHost || groupServer == peerHost {
		excused = append(excused, tl.brokenLink)
	}
	// A member that returns needs a new consumer, which can be placed on the server that is behind.
	if nodeServer == faultyHost {
		excused = append(excused, tl.catchingUp)
	}
	return excused
}

// mayLoseLease reports whether a process on host may be without its lease at t.
func (tl *timeline) mayLoseLease(host int, t time.Time) bool {
	return tl.cutOffPeriod(host).contains(t) || tl.longOutage.contains(t)
}

// separates reports whether a message between two hosts may not get through at t.
func (tl *timeline) separates(a, b int, t time.Time) bool {
	crossesLink := a == faultyHost && b == peerHost || a == peerHost && b == faultyHost
	if crossesLink && tl.brokenLink.contains(t) {
		return true
	}
	if (a == faultyHost || b == faultyHost) && tl.frozen.contains(t) {
		return true
	}
	return tl.mayLoseLease(a, t) || tl.mayLoseLease(b, t)
}

// inOutage reports whether a call to JetStream that begins at t may fail. The second after an
// outage is for the servers to learn of their new leaders.
func (tl *timeline) inOutage(t time.Time) bool {
	return slices.ContainsFunc(tl.outages, func(p period) bool {
		return period{from: p.from, to: p.to.Add(time.Second)}.contains(t)
	})
}
