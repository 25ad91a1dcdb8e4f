package kv_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A replica that is cut off lists its keys, however old they are. A watch gets that reply if its
// connection moves to that server, or if the server is the first to reply when the split heals.
func TestWatchIgnoresAListingWithoutALeader(t *testing.T) {
	natstest.Long(t)
	const home, cutOff = 1, 2
	for _, tt := range []struct {
		name  string
		mark  func(testing.TB)
		reach func(t *testing.T, c *memcluster.Cluster, nc *nats.Conn)
	}{
		{"the connection moves to the cut-off server", natstest.Long, func(t *testing.T, _ *memcluster.Cluster, nc *nats.Conn) {
			natstest.Check(t, nc.ForceReconnect())
		}},
		{"the split heals", natstest.Slow, func(_ *testing.T, c *memcluster.Cluster, _ *nats.Conn) {
			c.ResetRoutes()
			c.Heal()
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.mark(t)
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				nc := natstest.Must(nats.Connect(memcluster.URLs, c.RotatingLink(home).Options()...))(t)
				t.Cleanup(nc.Close)
				b := newHandle(t, nc, func(cfg *kv.Config) { cfg.Replicas = memcluster.Size })
				open(t, b)
				time.Sleep(time.Second)
				c.MoveLeaders(0)

				// The cut-off replica misses a key, for longer than a watch distrusts any read.
				c.Isolate(cutOff)
				put(t, b, "g.a", "joined", 0)
				w := watch(t, b, "g.*").w
				time.Sleep(kv.MaxStaleTime + kv.Reread)

				tt.reach(t, c, nc)
				for range 100 {
					b.ResyncWatches()
					time.Sleep(50 * time.Millisecond)
					if !w.Has("g.a") {
						t.Fatal("the watch takes g.a for deleted, want it to keep the key")
					}
				}
			})
		})
	}
}
