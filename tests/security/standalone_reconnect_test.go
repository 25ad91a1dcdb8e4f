package security

import (
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A mixedList has a real cluster at seedAddr, and a standalone server at otherAddr.
type mixedList struct {
	memoryNetwork
	cluster    nats.InProcessConnProvider
	standalone *natstest.Server
	other      *memoryHost
}

func runMixedList(t *testing.T, name string, test func(*testing.T, *mixedList)) {
	t.Run(name, func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			l := &mixedList{
				cluster:    c.Link(0).Link,
				standalone: natstest.Start(t, func(o *server.Options) { o.DontListen = true }),
			}
			l.up(seedAddr, l.cluster, nil)
			l.other = l.up(otherAddr, l.standalone.Provider(), nil)
			test(t, l)
		})
	})
}

func (l *mixedList) wantNoBucketOnTheStandalone(t *testing.T) {
	t.Helper()
	account := natstest.Must(natstest.JetStream(t, l.standalone.Connect()).AccountInfo(t.Context()))(t)
	if account.Streams != 0 {
		t.Errorf("the standalone server has %d streams, want none", account.Streams)
	}
}

func TestNodeOfAClusterDoesNotMoveToAListedStandaloneServer(t *testing.T) {
	natstest.Long(t)
	for name, borrowed := range map[string]bool{"its own connection": false, "Config.Conn": true} {
		runMixedList(t, name, func(t *testing.T, l *mixedList) {
			cfg := l.config(bothAddrs)
			if borrowed {
				cfg = fabric.Config{Cluster: "t", Conn: natstest.Must(l.connect(t, bothAddrs, nats.MaxReconnects(-1)))(t)}
			}
			var warnings atomic.Int64
			cfg.Logger = natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelWarn && strings.Contains(r.Message, "standalone server") {
					warnings.Add(1)
				}
			})
			node := join(t, cfg)

			l.down(seedAddr)
			time.Sleep(time.Minute)

			l.wantNoBucketOnTheStandalone(t)
			if left := node.LeaseLeft(); left > 0 {
				t.Errorf("the node has a lease for %v without its cluster, want none", left)
			}
			if got := l.other.logins.Load(); got != 0 && !borrowed {
				t.Errorf("the standalone server has got %d logins, want none", got)
			}
			if got := warnings.Load(); got != 1 {
				t.Errorf("got %d warnings of the standalone server, want 1", got)
			}

			l.up(seedAddr, l.cluster, nil)
			if borrowed { // a node never reconnects such a connection
				l.down(otherAddr)
			}
			time.Sleep(time.Minute)
			if node.LeaseLeft() <= 0 {
				t.Error("the node has no lease after its cluster has returned")
			}
		})
	}
}

func TestFurtherConnectionsOfANodeAvoidAListedStandaloneServer(t *testing.T) {
	natstest.Long(t)
	runMixedList(t, "JetStream", func(t *testing.T, l *mixedList) {
		l.down(otherAddr)
		node := join(t, l.config(otherAddr+","+seedAddr))
		l.up(otherAddr, l.standalone.Provider(), nil)

		js := natstest.Must(node.JetStream(natstest.Within(t, nodetest.WaitTimeout)))(t)
		defer js.Conn().Close()

		if got := js.Conn().ConnectedUrl(); !strings.HasSuffix(got, seedAddr) {
			t.Errorf("the client is connected to %s, want the cluster at %s", got, seedAddr)
		}
	})

	runMixedList(t, "only Control reaches the cluster", func(t *testing.T, l *mixedList) {
		var controlNetwork memoryNetwork
		controlNetwork.up(seedAddr, l.cluster, nil)
		cfg := l.config(otherAddr + "," + seedAddr)
		cfg.Control = controlNetwork.config("").NATS

		err := nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), cfg)

		if err == nil || !strings.Contains(err.Error(), "form no cluster") {
			t.Errorf("Join = %v, want a refusal of the standalone server", err)
		}
	})
}

func TestNodeFollowsAChangeBetweenAClusterAndAStandaloneServer(t *testing.T) {
	natstest.Long(t)
	wantLease := func(t *testing.T, node *fabric.Node) {
		t.Helper()
		time.Sleep(time.Minute)
		if node.LeaseLeft() <= 0 {
			t.Error("the node has no lease after the change")
		}
	}

	runMixedList(t, "a cluster replaces the server, which then returns", func(t *testing.T, l *mixedList) {
		l.down(seedAddr)
		node := join(t, l.config(bothAddrs))

		l.down(otherAddr)
		l.up(seedAddr, l.cluster, nil)
		wantLease(t, node)

		l.down(seedAddr)
		returned := l.up(otherAddr, l.standalone.Provider(), nil)
		time.Sleep(10 * time.Second)
		if got := returned.logins.Load(); got != 0 {
			t.Errorf("the standalone server has got %d logins, want none", got)
		}
	})

	runMixedList(t, "a server replaces the cluster behind the only address", func(t *testing.T, l *mixedList) {
		node := join(t, l.config(seedAddr))

		l.down(seedAddr)
		l.up(seedAddr, l.standalone.Provider(), nil)
		wantLease(t, node)
	})
}

// Both addresses lead to one real server, and the greetings say what each pretends to be.
func TestNodeReconnectsToAListedServerOfItsJetStream(t *testing.T) {
	natstest.Medium(t)
	type greeting = map[string]any
	hub := greeting{"cluster": "east", "domain": natstest.RelayDomain}
	for name, tt := range map[string]struct{ first, second greeting }{
		"another server of the cluster":        {first: hub, second: hub},
		"a leaf node":                          {first: hub, second: greeting{"jetstream": false}},
		"a leaf node with a domain of its own": {first: hub, second: greeting{"domain": "site"}},
		"the standalone hub of a leaf node": {
			first: greeting{"cluster": "leaf", "jetstream": false}, second: greeting{"domain": natstest.RelayDomain},
		},
		"a single server after its restart": {
			first: greeting{"domain": natstest.RelayDomain}, second: greeting{"domain": natstest.RelayDomain, "server_id": "B"},
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			s.RelayAPI(func(*nats.Msg) bool { return false })
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), tt.first)
			cfg := network.config(bothAddrs)
			cfg.Domain = natstest.RelayDomain
			node := join(t, cfg)

			network.up(otherAddr, s.Provider(), tt.second)
			network.down(seedAddr)
			time.Sleep(20 * time.Second)

			if node.LeaseLeft() <= 0 {
				t.Error("the node has no lease at the second address")
			}
		})
	}
}
