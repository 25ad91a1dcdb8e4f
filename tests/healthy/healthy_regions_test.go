//go:build unix

package healthy

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// TestHealthyWorkAcrossRegions has the cells of TestHealthyWorkKeepsRunning that need a
// supercluster, in real time. Each restarts the servers of one region in turn. The replicas
// alternate between the regions, and the coordinator is in the remote one.
func TestHealthyWorkAcrossRegions(t *testing.T) {
	natstest.Slow(t)
	condition := siteCondition{name: "regions", roundTrip: nodetest.RegionRoundTrip}
	for name, region := range map[string]int{"home": nodetest.HomeRegion, "remote": nodetest.RemoteRegion} {
		t.Run(name, func(t *testing.T) {
			s := newRegionSite(t, nodetest.RegionLease, []int{3, 3}, []int{nodetest.RemoteRegion, nodetest.HomeRegion, nodetest.RemoteRegion})
			// Each of the three restarts can lose a request, which is retried only after its timeout.
			runHealthyCell(t, s, condition, disturbance{
				name: "rolling restart", maxDelay: 30 * time.Second, distantLease: nodetest.RegionLease,
				cause: func(c *healthyCell) { c.restartRegion(region) },
			})
		})
	}
}

// TestRestartOfAnotherRegion is the smallest of those cells. It has to pass on a busy machine, so no
// lease can expire in it, and it need not wait for that.
func TestRestartOfAnotherRegion(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := newRegionSite(t, nodetest.UnexpiringLease, []int{1, 2}, []int{nodetest.RemoteRegion, nodetest.HomeRegion})
	c := &healthyCell{t: t, site: s, lease: nodetest.UnexpiringLease, monitor: newWorkMonitor(t)}
	defer func() {
		c.monitor.stop()
		for _, r := range slices.Clone(c.replicas) {
			c.stopReplica(r)
		}
	}()

	c.produceOrders()
	c.startReplica("remote")
	c.startReplica("home")
	c.awaitBalance()

	c.monitor.start(disturbance{maxDelay: nodetest.WaitTimeout})
	c.restartRegion(nodetest.RemoteRegion)
}

// restartRegion restarts each server of a region, and fails the test if a member fails meanwhile.
func (c *healthyCell) restartRegion(region int) {
	cluster := c.site.(*regionSite).cluster
	var clients []*serviceReplica
	var changes []func() []string
	for _, r := range c.replicas {
		changes = append(changes, nodetest.RecordChanges(c.t, r.node))
		if r.conn().ConnectedClusterName() == cluster.RegionName(region) {
			clients = append(clients, r)
		}
	}
	if len(clients) == 0 {
		c.t.Fatalf("no replica is in region %d", region)
	}

	c.expectReconnects(clients, func() {
		for _, i := range cluster.MembersOf(region) {
			c.site.restartServer(i)
		}
	})

	isFailure := func(change string) bool { return strings.HasSuffix(change, fmt.Sprint(" ", fabric.Failed)) }
	for i, r := range c.replicas {
		if got := changes[i](); slices.ContainsFunc(got, isFailure) {
			c.t.Errorf("%s has seen the changes %q, want no failure", r.node.PID(), got)
		}
	}
}

// A regionSite is a supercluster. Each replica knows only the servers of its own region.
type regionSite struct {
	*clusterSite
	nextRegions []int // of the replicas that are yet to start
}

// newRegionSite starts regions with that many servers, and creates the bucket in the home region.
func newRegionSite(t *testing.T, lease time.Duration, servers, regionsOfReplicas []int) *regionSite {
	cluster := natstest.StartSupercluster(t, nodetest.RegionRoundTrip/2, servers...)
	s := &regionSite{clusterSite: &clusterSite{t: t, cluster: cluster}, nextRegions: regionsOfReplicas}
	nodetest.Leave(t, nodetest.Join(t, cluster.RegionURL(nodetest.HomeRegion), "creator", nodetest.WithLease(lease), func(c *fabric.Config) { c.Replicas = s.serverCount() }))
	return s
}

func (s *regionSite) serverCount() int { return len(s.cluster.MembersOf(nodetest.HomeRegion)) }

func (s *regionSite) connect() *nats.Conn {
	return natstest.Dial(s.t, s.cluster.RegionURL(nodetest.HomeRegion), natstest.FastOptions()...)
}

func (s *regionSite) newPath(cfg *fabric.Config) networkPath {
	cfg.URL = s.cluster.RegionURL(s.nextRegions[0])
	s.nextRegions = s.nextRegions[1:]
	return proxyPath{} // these cells disturb only servers
}
