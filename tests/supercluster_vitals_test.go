package tests

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/status"
)

// A subscription and a request reach another region over different connections. A member there is
// not shown as silent because its reply was ahead of the subscription.
func TestVitalsFromAnotherRegion(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	c := natstest.StartSupercluster(t, 0, 1, 1)
	near := nodetest.Join(t, c.RegionURL(0), "near", nodetest.WithLease(nodetest.UnexpiringLease), func(c *fabric.Config) { c.Replicas = 1 })
	nodetest.Join(t, c.RegionURL(1), "far", nodetest.WithLease(nodetest.UnexpiringLease))
	nodetest.AwaitView(t, near, nodetest.HasMembers(2))

	c.Gateways()[0].Delay(200 * time.Millisecond) // it carries the subscriptions of the first region
	// A node would have subscribed to its replies long ago.
	cfg := status.Config{Conn: natstest.Dial(t, c.RegionURL(0)), Cluster: "t", Ask: 20 * time.Second}
	snapshot := natstest.Must(status.Read(natstest.Within(t, nodetest.WaitTimeout), cfg))(t)
	if got := snapshot.Member("far"); got.Vitals == nil {
		t.Errorf("the member in the other region is %+v, want its vitals", got)
	}
}
