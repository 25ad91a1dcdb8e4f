package embedded

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// voterPollInterval is how often a member that has just started checks whether it is a voter.
const voterPollInterval = 250 * time.Millisecond

// A voterCheck warns once if a member has started in a cluster with more voters than routes.
// nats-server makes a voter of every server that connects, until that server is removed.
type voterCheck struct {
	stop context.CancelFunc
	wg   sync.WaitGroup
}

// startVoterCheck runs the check in the background, because the cluster may form much later, and a
// program need not call AwaitCluster. It returns nil if the routes are not meant to list all
// voters, as with gateways, where the servers of other clusters vote too.
func (s *Server) startVoterCheck(ctx context.Context, i *instance) *voterCheck {
	routes := len(s.cfg.Routes)
	if routes <= 1 || !s.opts.JetStream || s.opts.Gateway.Name != "" {
		return nil
	}

	c := &voterCheck{}
	ctx, c.stop = context.WithCancel(context.WithoutCancel(ctx))
	c.wg.Go(func() {
		for pause.For(ctx, voterPollInterval) == nil {
			voters, known := s.countVoters(i)
			if !known {
				continue
			}
			if voters > routes {
				i.warnings.Warn("the cluster has more servers than routes, and each counts for the majority even after it is gone; "+
					"give every stream three replicas, because a single replica is lost with its server; "+
					"then stop the extra servers one at a time and permanently remove each with fabric-node server remove, "+
					"or list them all in Routes (--routes), which takes 3 or 5",
					"servers", voters, "routes", routes, "name", i.srv.Name(), "connected", connectedPeers(i.srv))
			}
			return
		}
	})
	return c
}

// countVoters returns the number of the cluster's voters, including those that are down. It is
// known once i is among them and has caught up, because an older list may have removed servers.
func (s *Server) countVoters(i *instance) (n int, known bool) {
	if i.srv.Healthz(&server.HealthzOptions{JSMetaOnly: true}).Status != "ok" {
		return 0, false
	}
	voters, err := s.readVoters()
	if err != nil {
		return 0, false
	}
	return len(voters), slices.Contains(voters, peerID(i.srv.Name()))
}

// readVoters returns the IDs of the cluster's voters, as far as this member knows them.
func (s *Server) readVoters() ([]string, error) {
	stored, err := inspectStore(s.store.dir)
	if err != nil {
		return nil, err
	}
	return readPeerList(stored.metaGroupDirFor(s.opts))
}

// close stops the check and waits for its goroutine. It does nothing if c is nil.
func (c *voterCheck) close() {
	if c != nil {
		c.stop()
		c.wg.Wait()
	}
}
