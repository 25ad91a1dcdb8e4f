//go:build unix

package tests

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const (
	// The remote region has fewer servers than the home region, so that the home region keeps both
	// quorums without it.
	remoteServers = 2
	remoteMembers = 2
)

// withRemoteRegion adds a second cluster to the setup of the home region's servers. The faults of
// single servers and their disks still concern those, because only they store anything.
func withRemoteRegion(homeServers int, setup natstest.Setup) (servers int, _ natstest.Setup) {
	setup.Regions = []int{homeServers, remoteServers}
	setup.GatewayDelay = nodetest.RegionRoundTrip / 2
	prepareDisk := setup.Disk
	setup.Disk = func(server int, dir string) {
		if server < homeServers {
			prepareDisk(server, dir)
		}
	}
	return homeServers + remoteServers, setup
}

// regionOfMember returns the region whose servers a member knows.
func regionOfMember(i int) int {
	if *nemesisRegions && i >= nemesisMembers-remoteMembers {
		return nodetest.RemoteRegion
	}
	return nodetest.HomeRegion
}

// pinBucket gives the bucket a placement, as the manual advises. It then returns to the home region
// after it is deleted.
func (nm *nemesis) pinBucket() {
	js := natstest.JetStream(nm.t, natstest.Dial(nm.t, nm.c.RegionURL(nodetest.HomeRegion)))
	cfg := natstest.Stream(nm.t, js, nodetest.Bucket).CachedInfo().Config
	cfg.Placement = &jetstream.Placement{Cluster: nm.c.RegionName(nodetest.HomeRegion)}
	natstest.UpdateStream(nm.t, js, cfg)
}

// regionFaults returns the faults that need a supercluster, if the run has one. The loss of the home
// region is kill-all-servers.
func regionFaults() []fault {
	if !*nemesisRegions {
		return nil
	}
	return []fault{
		{kind: "cut-regions", quick: true, elects: true, duration: time.Second, begin: func(nm *nemesis) func() {
			heal := nm.disturbGateways((*natstest.Proxy).Cut)
			nm.awaitHomeRegionAlone()
			return heal
		}},
		{kind: "lose-region", quick: true, elects: true, duration: time.Second, begin: func(nm *nemesis) func() {
			servers := nm.c.MembersOf(nodetest.RemoteRegion)
			for _, i := range servers {
				nm.c.Kill(i)
			}
			nm.awaitHomeRegionAlone()
			return func() { nm.restartServers(servers...) }
		}},
		{kind: "sever-gateways", quick: true, elects: true, begin: func(nm *nemesis) func() {
			return nm.disturbGateways((*natstest.Proxy).Sever)
		}},
		{kind: "kill-remote-server", quick: true, elects: true, begin: func(nm *nemesis) func() {
			return nm.killServer(nm.c.MembersOf(nodetest.RemoteRegion)[nm.rng.IntN(remoteServers)])
		}},
	}
}

func (nm *nemesis) disturbGateways(disturb func(*natstest.Proxy)) (heal func()) {
	for _, p := range nm.c.Gateways() {
		disturb(p)
	}
	return func() {
		nm.c.HealGateways()
		nm.c.WaitReady()
	}
}

// awaitHomeRegionAlone waits until the members of the home region go on without the others: they
// agree on a view of themselves, and one of them begins a term. That the others have stopped before
// is checked at the end, like all terms, locks and shares.
func (nm *nemesis) awaitHomeRegionAlone() {
	nm.t.Helper()
	home := nm.processes()[:nemesisMembers-remoteMembers]
	nodetest.Until(nm.t, func() error { return nm.log.checkEqualViews(home) })

	since := sharedClock()
	natstest.Eventually(nm.t, "a term in the home region", func() bool { return nm.log.beganTerm(home, since) })
}
