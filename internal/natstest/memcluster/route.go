package memcluster

import (
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A path is the network from one server to another. It outlasts their restarts.
type path struct {
	broken bool
	line   *natstest.Line // nil: no limit
}

// A route connects one run of a server to one run of another.
type route struct {
	*natstest.Wire // replaced by each dial; guarded by Cluster.mu

	dialer, acceptor *host
	account          string // the account that has this route to itself, if any
}

// Delay sets how long bytes take from one server to another, in each direction.
func (c *Cluster) Delay(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.delay = d
	for _, h := range c.hosts {
		for _, r := range h.routes {
			r.Delay(d)
		}
	}
}

// RouteRate limits each direction between each pair of servers to that many bytes a second.
// Messages and Raft's replication have routes of their own, which compete for that rate.
func (c *Cluster) RouteRate(bytesPerSecond int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for from := range Size {
		for to := range Size {
			c.paths[from][to].line = natstest.NewLine(bytesPerSecond)
		}
	}
	c.applyPaths()
}

// BusiestRoute returns the most bytes that one server has sent to another since
// [Cluster.RouteRate] was last called, which must have happened.
func (c *Cluster) BusiestRoute() (bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for from := range Size {
		for to := range Size {
			bytes = max(bytes, c.paths[from][to].line.Carried())
		}
	}
	return bytes
}

// connect makes the routes that h would dial to peer: one for the system account, and one for all
// others. The caller holds c.mu.
func (c *Cluster) connect(h, peer *host) {
	for _, account := range []string{"", server.DEFAULT_SYSTEM_ACCOUNT} {
		r := &route{dialer: h, acceptor: peer, account: account}
		h.routes = append(h.routes, r)
		peer.routes = append(peer.routes, r)
		c.dialRoute(r)
	}
}

// dialRoute gives r a new connection. The caller holds c.mu.
func (c *Cluster) dialRoute(r *route) {
	r.Wire = natstest.NewWire(c.delay)
	c.applyPath(r)

	dialed, accepted := r.Ends()
	url := routeURL(r.acceptor.index)
	r.acceptor.internals.createRoute(r.acceptor.srv, accepted, nil, server.Implicit, 0, "")
	r.dialer.internals.createRoute(r.dialer.srv, dialed, url, server.Explicit, 0, r.account)
}

// applyPaths makes a change of c.paths take effect. The caller holds c.mu.
func (c *Cluster) applyPaths() {
	for _, r := range c.liveRoutes() {
		c.applyPath(r)
	}
}

func (c *Cluster) applyPath(r *route) {
	there, back := c.pathsOf(r)
	r.Hold(there.broken, back.broken)
	r.UseLines(there.line, back.line)
}

// pathsOf returns the paths from the server that has dialed r, and to it. The caller holds c.mu.
func (c *Cluster) pathsOf(r *route) (there, back path) {
	return c.paths[r.dialer.index][r.acceptor.index], c.paths[r.acceptor.index][r.dialer.index]
}

// liveRoutes returns the routes between servers that are not down. The others must stay as a
// crash has left them. The caller holds c.mu.
func (c *Cluster) liveRoutes() (routes []*route) {
	for _, h := range c.hosts {
		for _, r := range h.routes {
			if r.dialer == h && h.state != down && r.acceptor.state != down {
				routes = append(routes, r)
			}
		}
	}
	return routes
}
