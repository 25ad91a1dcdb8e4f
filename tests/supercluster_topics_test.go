package tests

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// Each side publishes and subscribes. The link between the servers loses a message in each
// direction, while both members stay connected.
func TestMissedAcrossServerLinks(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T) serverLink{"gateway": startGatewayLink, "leaf node": startLeafLink} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			link := start(t)
			link.await(t, nil)
			var nodes []*fabric.Node
			for side, addr := range link.addrs {
				n := nodetest.Join(t, "nats://"+addr, nodetest.NumberedPID(side), nodetest.WithLease(nodetest.UnexpiringLease), func(c *fabric.Config) {
					c.Domain = link.domain
					c.Replicas = 1 // each side has one server
					c.NATS = []nats.Option{nats.IgnoreDiscoveredServers()}
				})
				natstest.Must(n.JoinTopic(t.Context(), "prices"))(t)
				nodes = append(nodes, n)
			}
			publish := func() {
				for _, n := range nodes {
					natstest.Check(t, n.Publish(t.Context(), "prices", nil))
				}
			}

			// A healthy link raises no alarm, over several reports.
			for range 40 {
				publish()
				time.Sleep(100 * time.Millisecond)
			}
			for _, n := range nodes {
				if got := n.Stats(); got.Missed != 0 || got.Received == 0 {
					t.Fatalf("%s got %d messages and %d events Missed, want some and none", n.PID(), got.Received, got.Missed)
				}
			}

			for _, p := range link.proxies {
				p.Sever()
			}
			link.await(t, nats.ErrNoResponders)
			publish()
			for _, p := range link.proxies {
				p.Heal()
			}
			link.await(t, nil)

			for _, n := range nodes {
				natstest.Eventually(t, "Missed at "+string(n.PID()), func() bool { return n.Stats().Missed > 0 })
			}
		})
	}
}
