package fabric_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

func joinCluster(t *testing.T, c *memcluster.Cluster, tune func(*fabric.Config)) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{Cluster: "c", URL: memcluster.URLs, NATS: c.Link(0).Options(), Logger: natstest.Logger(t, "node")}
	tune(&cfg)
	n := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
	t.Cleanup(func() { n.Leave(t.Context()) })
	return n
}

func TestDefaultLeaseOnOneServer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		if got := join(t, s, "a").Lease(); got != fabric.DefaultLease {
			t.Errorf("the lease is %v, want %v", got, fabric.DefaultLease)
		}
	})
}

func TestDefaultLeaseFollowsTheServers(t *testing.T) {
	natstest.Medium(t)
	for _, early := range []bool{false, true} {
		natstest.FakeTime(t, func(t *testing.T) {
			mayNotAsk := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{"$SYS.>"}}}
			c := memcluster.Start(t, func(o *server.Options) {
				o.Users = append(o.Users, &server.User{Username: "plain", Password: "p"}, &server.User{Username: "narrow", Password: "p", Permissions: mayNotAsk})
				o.NoAuthUser = "plain"
				if early {
					o.Metadata = map[string]string{replicas.EarlyElectionsKey: "true"}
				}
			})

			for _, tt := range []struct {
				name                 string
				tune                 func(*fabric.Config)
				wantPlain, wantEarly time.Duration
			}{
				{"all servers listed", func(*fabric.Config) {}, kv.ReplicatedLease, fabric.DefaultLease},
				{"a guest", func(c *fabric.Config) { c.Guest = true }, kv.ReplicatedLease, fabric.DefaultLease},
				{"one address", func(c *fabric.Config) { c.URL = memcluster.URL(0) }, kv.ReplicatedLease, kv.ReplicatedLease},
				{"a borrowed connection", func(cfg *fabric.Config) {
					cfg.URL, cfg.NATS, cfg.Conn = "", nil, c.Connect(0)
				}, kv.ReplicatedLease, kv.ReplicatedLease},
				{"a user who may not ask", func(c *fabric.Config) {
					c.NATS = append(c.NATS, nats.UserInfo("narrow", "p"))
				}, kv.ReplicatedLease, kv.ReplicatedLease},
				{"a lease that is set", func(c *fabric.Config) { c.Lease = fabric.DefaultLease }, fabric.DefaultLease, fabric.DefaultLease},
				{"one replica", func(c *fabric.Config) { c.Env, c.Replicas = "single", 1 }, fabric.DefaultLease, fabric.DefaultLease},
			} {
				want := tt.wantPlain
				if early {
					want = tt.wantEarly
				}
				began := time.Now()
				if got := joinCluster(t, c, tt.tune).Lease(); got != want {
					t.Errorf("%s, early elections %v: the lease is %v, want %v", tt.name, early, got, want)
				}
				if took := time.Since(began); took >= 2*time.Second {
					t.Errorf("%s, early elections %v: Join took %v, as if it had waited for a reply in vain", tt.name, early, took)
				}
			}
		})
	}
}

// The fabric's limit is from the time when its bucket had one replica.
func TestDefaultLeaseStaysWithinTheLimit(t *testing.T) {
	natstest.Medium(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		joinCluster(t, c, func(c *fabric.Config) { c.Replicas = 1 })
		admin := fabric.Config{Cluster: "c", URL: memcluster.URLs, NATS: c.Link(0).Options()}
		natstest.Must(fabric.Repair(within(t, time.Minute), admin, 3, false))(t)

		var advised atomic.Bool
		n := joinCluster(t, c, func(c *fabric.Config) {
			c.Logger = natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelWarn && strings.Contains(r.Message, "fabric edit --lease 15s") {
					advised.Store(true)
				}
			})
		})
		if got := n.Lease(); got != fabric.DefaultLease {
			t.Errorf("the lease is %v, want %v", got, fabric.DefaultLease)
		}
		if !advised.Load() {
			t.Error("no warning advises raising the limit")
		}
	})
}

func TestDefaultLeaseOutlastsTheLossOfEachServer(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		n := joinCluster(t, c, func(*fabric.Config) {})
		state, _ := inside.Host(n).Session.State()

		for i := range memcluster.Size {
			c.MoveLeaders(i)
			c.Kill(i)
			time.Sleep(30 * time.Second)
			if err := context.Cause(state.Hold.Context(0)); err != nil {
				t.Fatalf("the crash of server %d has ended the lease: %v", i, err)
			}
			c.Start(i)
			c.AwaitReady()
		}
	})
}
