package random

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A lasting fault takes one server away until all work has advanced without it: "A fabric survives
// the loss of a minority of its replicas". Nothing else fails meanwhile, because that would excuse a
// stall.

const (
	// advanceTimeout is how long after the start of a fault the work may stand still. A deposed
	// leader can act for 20 s, and a connection needs up to 30 s to leave its server. See "Stale
	// reads" and "A server without routes" in docs/reference/servers.md. Work that is delayed by
	// both still gets four default leases.
	advanceTimeout = 70 * time.Second
	// routeTimeout is how long the servers' pings take to close a route that is silent.
	routeTimeout = 90 * time.Second
)

// A serverFault takes a server away, and leaves the other two connected.
type serverFault struct {
	name    string
	start   func(*actor, serverRoles) (end func())
	timeout time.Duration // until all work has advanced

	isSplit      bool
	keepsClients bool // the server still replies to its clients, so they stay
}

func (f *serverFault) String() string {
	if f == nil {
		return "none"
	}
	return f.name
}

func lastingFaults() []serverFault {
	faults := []serverFault{
		lastingStop("stop server", cluster.Stop),
		lastingStop("kill server", cluster.Kill),
		lastingStop("power off server", cluster.PowerOff),
	}
	// Isolation is listed three times, because clients stay on such a server.
	for _, s := range append(allSplits(), isolation(), isolation()) {
		faults = append(faults, lastingSplit(s))
	}
	return faults
}

func lastingStop(name string, stop func(cluster, int)) serverFault {
	start := func(a *actor, roles serverRoles) (end func()) {
		endOutage := a.run.serverOutage.begin()
		logf("server %d stops", roles.target)
		stop(a.run.cluster(), roles.target)

		return func() {
			startServer(a.run.cluster(), roles.target)
			endOutage()
		}
	}
	return serverFault{name: name, start: start, timeout: advanceTimeout}
}

func lastingSplit(s split) serverFault {
	f := serverFault{name: s.name, start: s.start, timeout: advanceTimeout, isSplit: true, keepsClients: !s.freezes}
	if s.isPartial {
		f.timeout += routeTimeout // until then the server can follow a leader that it cannot use
	}
	return f
}

// injectLastingFault checks the progress during the plan's lasting fault, and then lets other events
// overlap with the server's return.
func (r *run) injectLastingFault(d *dice) {
	a := r.newChecker(pick(d, r.hosts...), d)
	r.offerWork(a)
	time.Sleep(d.between(r.lease/2, 2*r.lease))

	c := r.cluster()
	roles := newServerRoles(d, d.below(memcluster.Size))
	r.stream.useServer(r, roles.third)
	if d.chance(50) {
		c.MoveLeaders(roles.target)
	}

	defer r.anyFault.begin()()
	operator := r.newActor(a.ctx, a.process, "operator", d.split())
	operator.logf("fault: lasting %s", r.lastingFault.name)
	end := r.lastingFault.start(operator, roles)
	r.awaitAdvance(d, roles.target)
	r.overlapReturn(d, end)
	c.AwaitReady()
}

// A skippedCheck is the reason why some work need not advance during a lasting fault. The seed
// continues with all other checks, which include that this work recovers afterwards.
type skippedCheck string

func (s skippedCheck) Error() string { return string(s) }

// skippedPrefix begins the line from which TestRandom counts a skippedCheck.
const skippedPrefix = "progress not checked: "

// awaitAdvance waits for a lease in which all work has an effect, although a server has just been
// taken away.
func (r *run) awaitAdvance(d *dice, target int) {
	began := time.Now()
	time.Sleep(d.between(r.lease, 20*time.Second)) // some work stalls only when a leader steps down

	for {
		err := r.checkOneLeaseWithout(d, target)
		if reason, ok := errors.AsType[skippedCheck](err); ok {
			logf("%s%s", skippedPrefix, reason)
			return
		}

		took := time.Since(began).Round(time.Second)
		if err == nil {
			logf("advanced after %v", took)
			return
		}
		logf("not advanced: %v", err)
		if took+r.lease > r.lastingFault.timeout {
			failf("%v, %v after the start of the lasting fault %q", err, took, r.lastingFault.name)
		}
	}
}

// checkOneLeaseWithout returns a skippedCheck only if all work that it could check has advanced.
func (r *run) checkOneLeaseWithout(d *dice, target int) error {
	r.effects.clear()
	offerErr := r.offerWork(r.newChecker(r.hosts[0], d))
	time.Sleep(r.lease)
	if offerErr != nil {
		return offerErr
	}

	// Members "do not leave a server that has lost only its routes, and so lose all that they hold".
	// Their work must move to the others, which needs one that may lead and coordinate.
	isCutOff := func(a *actor) bool {
		return r.lastingFault.keepsClients && serverOf(a.process) == target && a.node.LeaseLeft() == 0
	}
	actors := slices.DeleteFunc(r.checkers(d), isCutOff)
	if countCandidates(actors) == 0 {
		return skippedCheck("all nodes that may lead use the server that is cut off")
	}

	var skipped error
	for _, f := range r.features {
		err := f.advances(actors)
		if _, ok := errors.AsType[skippedCheck](err); ok {
			skipped = err
		} else if err != nil {
			return fmt.Errorf("no progress of %s during a fault: %w", f.name, err)
		}
	}
	return skipped
}

// mayReturnToCutOffServer reports whether a connection that leaves the server of the lasting fault
// can reach it again, any number of times. So the manual says to list all servers.
func (p *plan) mayReturnToCutOffServer() bool {
	listsAllServers := p.cluster.url == memcluster.URLs && p.cluster.homes == nil
	return p.lastingFault.keepsClients && !listsAllServers
}
