package tests

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/status"
)

// A serverLink joins two servers. Unless they are in one cluster, the first stores the bucket.
type serverLink struct {
	addrs   [2]string
	domain  string
	proxies []*natstest.Proxy
	sideOf  func(stream string) int // the index of the server that stores a stream
}

func startRouteLink(t *testing.T) serverLink {
	c := natstest.StartSetup(t, 2, natstest.Setup{Proxied: true})
	proxies := []*natstest.Proxy{c.Route(0, 1), c.Route(1, 0)}
	return serverLink{addrs: [2]string{c.Addr(0), c.Addr(1)}, proxies: proxies, sideOf: c.LeaderOf}
}

func startGatewayLink(t *testing.T) serverLink {
	c := natstest.StartSupercluster(t, 0, 1, 1)
	return serverLink{addrs: [2]string{c.Addr(0), c.Addr(1)}, proxies: c.Gateways(), sideOf: c.LeaderOf}
}

func startLeafLink(t *testing.T) serverLink {
	port := natstest.Must(natstest.FreePort())(t)
	proxy := natstest.NewProxy(t, fmt.Sprint("127.0.0.1:", port), 1)
	hub := natstest.Start(t, func(o *server.Options) {
		o.ServerName = "hub"
		o.JetStreamDomain = "hub"
		o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: port, Advertise: proxy.Addr()}
	})
	leaf := natstest.Start(t, func(o *server.Options) {
		o.ServerName = "leaf"
		o.JetStreamDomain = "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats-leaf", Host: proxy.Addr()}}}}
	})
	addr := func(s *natstest.Server) string { return must(url.Parse(s.URL())).Host }
	return serverLink{
		addrs: [2]string{addr(hub), addr(leaf)}, domain: "hub", proxies: []*natstest.Proxy{proxy},
		sideOf: func(string) int { return 0 },
	}
}

// limitRate limits each connection of the link to that many bytes a second. 0 removes the limit.
func (l serverLink) limitRate(bytes int) {
	for _, p := range l.proxies {
		p.Rate(bytes)
	}
}

// await waits until a request in each direction ends with want.
func (l serverLink) await(t *testing.T, want error) {
	t.Helper()
	for from := range l.addrs {
		caller, responder := natstest.Dial(t, l.addrs[from]), natstest.Dial(t, l.addrs[1-from])
		subject := nats.NewInbox()
		natstest.Subscribe(t, responder, subject, func(m *nats.Msg) { m.Respond(nil) })
		nodetest.Until(t, func() error {
			_, err := caller.Request(subject, nil, time.Second)
			return nodetest.ErrorUnless(errors.Is(err, want), "a request over the link = %v, want %v", err, want)
		})
	}
}

// A linkedFabric has members on both sides of a serverLink.
type linkedFabric struct {
	t    *testing.T
	link serverLink
	env  string

	// The coordinator, its neighbor and the victim are on one side, and remote is on the other.
	coordinator, neighbor, victim, remote *fabric.Node
	paths                                 map[*fabric.Node]*natstest.Proxy
}

func newLinkedFabric(t *testing.T, link serverLink, coordinatorSide int) *linkedFabric {
	f := &linkedFabric{t: t, link: link, env: fmt.Sprint("side", coordinatorSide), paths: map[*fabric.Node]*natstest.Proxy{}}
	nodetest.Leave(t, f.join("creator", 0))
	f.coordinator = f.join("coordinator", coordinatorSide)
	f.remote = f.join("remote", 1-coordinatorSide)
	f.neighbor = f.join("neighbor", coordinatorSide)
	f.victim = f.join("victim", coordinatorSide)

	// Only members of a group poll the coordinator.
	natstest.Must(balance.Join(t.Context(), f.remote, balance.Config{Group: "work", Mode: balance.Overlap}))(t)
	for n := range f.paths {
		if n.Context().Err() == nil {
			nodetest.AwaitView(t, n, nodetest.HasMembers(4))
		}
	}
	return f
}

func (f *linkedFabric) join(pid fabric.PID, side int) *fabric.Node {
	f.t.Helper()
	path := natstest.NewProxy(f.t, f.link.addrs[side], 1)
	n := nodetest.Join(f.t, "nats://"+path.Addr(), pid, nodetest.WithLease(nodetest.UnexpiringLease), func(c *fabric.Config) {
		c.Env = f.env
		c.Domain = f.link.domain
		c.Replicas = 1 // each side has one server
		c.NATS = []nats.Option{nats.IgnoreDiscoveredServers()}
	})
	f.paths[n] = path
	return n
}

// crash disconnects n permanently.
func (f *linkedFabric) crash(n *fabric.Node) {
	f.paths[n].Sever()
	expired := natstest.Within(f.t, 0) // without a deadline, Leave would retry for a whole lease
	var leaving sync.WaitGroup
	leaving.Go(func() { _ = n.Leave(expired) })
	f.t.Cleanup(leaving.Wait)
}

// While a gateway or a leaf node reconnects, its server reports "no responders" for everybody behind
// it. That fails no member and replaces no coordinator, on whichever side the coordinator is. A crash
// in the coordinator's own cluster is still noticed long before the lease expires.
func TestLostServerLinkFailsNoMember(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T) serverLink{"gateway": startGatewayLink, "leaf": startLeafLink} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			link := start(t)
			link.await(t, nil)
			fabrics := []*linkedFabric{newLinkedFabric(t, link, 0), newLinkedFabric(t, link, 1)}
			changes := map[*linkedFabric]func() []string{}
			for _, f := range fabrics {
				changes[f] = nodetest.RecordChanges(t, f.neighbor)
			}

			for _, p := range link.proxies {
				p.Sever()
			}
			link.await(t, nats.ErrNoResponders)
			for _, f := range fabrics {
				natstest.Check(t, f.coordinator.SendMsg(t.Context(), &fabric.Message{To: "remote", Mode: fabric.Fast}))
			}
			time.Sleep(time.Second) // a poll and two probes take half of that
			for _, p := range link.proxies {
				p.Heal()
			}
			link.await(t, nil)

			for _, f := range fabrics {
				f.checkUnchanged(changes[f])
				f.checkCrashesAreNoticed()
			}
		})
	}
}

// checkUnchanged checks that nobody was suspected, and that the coordinator is the same.
func (f *linkedFabric) checkUnchanged(changes func() []string) {
	late := f.join("late", 0) // its view follows those that the fault may have caused
	natstest.Eventually(f.t, "a view with the late member", func() bool { return slices.Contains(changes(), "late join") })
	if got, want := changes(), []string{"late join"}; !slices.Equal(got, want) {
		f.t.Errorf("%s: the changes are %q, want %q", f.env, got, want)
	}

	snapshot := natstest.Must(status.Read(natstest.Within(f.t, nodetest.WaitTimeout), status.Config{Node: late}))(f.t)
	if got, want := snapshot.Coordinator.PID, f.coordinator.PID(); got != want {
		f.t.Errorf("%s: the coordinator is %q, want %q", f.env, got, want)
	}
	nodetest.Leave(f.t, late)
}

// checkCrashesAreNoticed crashes two members whose absence only the remote member can find. It must
// pass that on to those in their cluster.
func (f *linkedFabric) checkCrashesAreNoticed() {
	isMember := func(n *fabric.Node) bool {
		return slices.ContainsFunc(f.neighbor.View().Members, func(m fabric.Member) bool { return m.PID == n.PID() })
	}

	f.crash(f.victim)
	nodetest.Until(f.t, func() error {
		// The 503 for this message is the evidence.
		_ = f.remote.SendMsg(f.t.Context(), &fabric.Message{To: f.victim.PID(), Mode: fabric.Fast})
		return nodetest.ErrorUnless(!isMember(f.victim), "%s: the victim is still a member", f.env)
	})

	f.crash(f.coordinator)
	natstest.Eventually(f.t, f.env+" to drop its coordinator", func() bool { return !isMember(f.coordinator) })
}
