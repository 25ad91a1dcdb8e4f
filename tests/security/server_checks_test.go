package security

import (
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const bothAddrs = seedAddr + "," + otherAddr

func TestJoinRefusesUnsafeServers(t *testing.T) {
	allow := func(c *fabric.Config) { c.AllowOldServer = true }
	for name, tt := range map[string]struct {
		version     string
		isLeaf      bool // the greeting says that the server has no JetStream
		tune        func(*fabric.Config)
		wantRefusal bool
	}{
		"any user can delete the bucket": {version: "2.14.2", wantRefusal: true},
		"a crash loses a stream in 2.14": {version: "2.14.10", wantRefusal: true},
		"a crash loses a stream in 2.15": {version: "2.15.3", wantRefusal: true},
		"a guest has a lease too":        {version: "2.15.3", tune: func(c *fabric.Config) { c.Guest = true }, wantRefusal: true},
		"no keys expire, even if asked":  {version: "2.10.29", tune: allow, wantRefusal: true},
		"a restart empties the bucket":   {version: "2.11.1", tune: allow, wantRefusal: true},

		"the oldest that can be allowed": {version: "2.11.2", tune: allow},
		"the oldest safe one":            {version: "2.14.11"},
		"a passive node":                 {version: "2.15.3", tune: func(c *fabric.Config) { c.Passive = true }},
		"an old leaf node of a safe hub": {version: "2.15.3", isLeaf: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), map[string]any{"version": tt.version, "jetstream": !tt.isLeaf})
			cfg := network.config(seedAddr)
			if tt.tune != nil {
				tt.tune(&cfg)
			}

			err := nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), cfg)
			if got := errors.Is(err, fabric.ErrOldServer); got != tt.wantRefusal || err != nil && !got {
				t.Errorf("Join = %v, want ErrOldServer: %t", err, tt.wantRefusal)
			}
		})
	}
}

// Both addresses lead to one real server, and the greetings say what each pretends to be. Only the
// program's dialer can reach them.
func TestJoinComparesListedStandaloneServers(t *testing.T) {
	type greeting = map[string]any
	for name, tt := range map[string]struct {
		connected, other greeting
		domain           string
		wantRefusal      bool
	}{
		"two standalone servers": {other: greeting{"server_id": "B"}, wantRefusal: true},
		"a standalone server beside a cluster": {
			other: greeting{"server_id": "B", "cluster": "east"}, wantRefusal: true,
		},
		"two hubs of one domain": {
			connected: greeting{"domain": natstest.RelayDomain}, other: greeting{"server_id": "B", "domain": natstest.RelayDomain},
			domain: natstest.RelayDomain, wantRefusal: true,
		},

		"two addresses of one server": {},
		"two servers of one cluster": {
			connected: greeting{"cluster": "east"}, other: greeting{"server_id": "B", "cluster": "east"},
		},
		"a hub and its leaf node": {other: greeting{"server_id": "B", "jetstream": false}},
		"a leaf node and its hub": {connected: greeting{"jetstream": false}, other: greeting{"server_id": "B"}},
		"a hub and a leaf node with a domain of its own": {
			connected: greeting{"domain": natstest.RelayDomain}, other: greeting{"server_id": "B", "domain": "site"},
			domain: natstest.RelayDomain,
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			s.RelayAPI(func(*nats.Msg) bool { return false })
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), tt.connected)
			other := network.up(otherAddr, s.Provider(), tt.other)
			cfg := network.config("nats://user:secret@" + seedAddr + ",nats://user:secret@" + otherAddr)
			cfg.Domain = tt.domain

			err := nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), cfg)

			if got := other.logins.Load(); got != 0 {
				t.Errorf("the other server has got %d logins, want none", got)
			}
			if !tt.wantRefusal {
				natstest.Check(t, err)
				return
			}
			checkStandaloneRefusal(t, err, "URL")
			_, err = natstest.JetStream(t, s.Connect()).Stream(t.Context(), nodetest.Bucket)
			if !errors.Is(err, jetstream.ErrStreamNotFound) {
				t.Errorf("reading the bucket after the refusal = %v, want no bucket", err)
			}
		})
	}
}

func checkStandaloneRefusal(t *testing.T, err error, field string) {
	t.Helper()
	refusal, ok := errors.AsType[*fabric.ConfigError](err)
	if !ok || refusal.Field != field {
		t.Fatalf("Join = %v, want a ConfigError about %s", err, field)
	}
	if !strings.Contains(err.Error(), seedAddr+" and "+otherAddr) || strings.Contains(err.Error(), "secret") {
		t.Errorf("Join = %v, want both addresses and no password", err)
	}
}

func TestJoinComparesTheServersOfABorrowedConnection(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var network memoryNetwork
		network.up(seedAddr, s.Provider(), nil)
		network.up(otherAddr, s.Provider(), map[string]any{"server_id": "B"})
		nc := natstest.Must(network.connect(t, bothAddrs))(t)

		err := nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), fabric.Config{Cluster: "t", Conn: nc})
		checkStandaloneRefusal(t, err, "Conn")
	})
}

// A providerFunc is a server that a memoryNetwork reaches through a function.
type providerFunc func() (net.Conn, error)

func (f providerFunc) InProcessConn() (net.Conn, error) { return f() }

func TestJoinWaitsBrieflyForASilentListedServer(t *testing.T) {
	for name, silent := range map[string]providerFunc{
		"it sends no greeting": func() (net.Conn, error) {
			socket, _ := net.Pipe()
			return socket, nil
		},
		"the dialer hangs": func() (net.Conn, error) {
			time.Sleep(5 * time.Second)
			socket, _ := net.Pipe()
			return socket, nil
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var network memoryNetwork
			network.up(seedAddr, s.Provider(), nil)
			network.up(otherAddr, silent, nil)

			began := time.Now()
			join(t, network.config(bothAddrs))
			if took := time.Since(began); took > time.Second {
				t.Errorf("Join took %v, want at most a second", took)
			}
			time.Sleep(5 * time.Second) // until the dialer returns
		})
	}
}

func TestJoinDialsNoOtherServerOfACluster(t *testing.T) {
	natstest.Medium(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		var network memoryNetwork
		network.up(seedAddr, c.Link(0), nil)
		network.up(otherAddr, providerFunc(func() (net.Conn, error) {
			t.Error("Join has dialed the second server, want only the first")
			return c.Link(1).InProcessConn()
		}), nil)

		join(t, network.config(bothAddrs))
	})
}
