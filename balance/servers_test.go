package balance

import (
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A joinFunc joins the fabric under pid. It also returns the node's link to the servers.
type joinFunc func(pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link)

func joinOneServer(t *testing.T, s *natstest.Server) joinFunc {
	return func(pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link) {
		link := s.Link()
		return nodeOn(t, link, pid, tune...), link
	}
}

// joinThreeServers gives the nodes to the servers in turn.
func joinThreeServers(t *testing.T, c *memcluster.Cluster) joinFunc {
	joined := 0
	return func(pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link) {
		link := c.Link(joined % memcluster.Size)
		joined++
		return nodeOn(t, link, pid, append(tune, func(cfg *fabric.Config) {
			cfg.URL = memcluster.URLs
			cfg.NATS = link.Options()
			cfg.Lease = ttl
		})...), link.Link
	}
}

// onOneAndThreeServers runs f with one server, and with a cluster whose servers take turns.
func onOneAndThreeServers(t *testing.T, f func(t *testing.T, join joinFunc)) {
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) { f(t, joinOneServer(t, s)) })
	t.Run("three servers", func(t *testing.T) {
		natstest.Medium(t)
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) { f(t, joinThreeServers(t, c)) })
	})
}

func (join joinFunc) group(t *testing.T, pid string, cfg Config) *testMember {
	t.Helper()
	node, link := join(pid)
	return joinGroupOn(t, node, link, cfg)
}
