package mail

import (
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// Dead letters that exceed one reply need a consumer, which cannot have one replica in an account
// with only the tier R3.
func TestDeadLettersInTiers(t *testing.T) {
	natstest.Long(t)
	const letters = 2
	url, user := natstest.Hosted(t, 3, jwt.JetStreamTieredLimits{
		"R3": {DiskStorage: 1 << 30, Streams: -1, Consumer: -1},
	})
	ctx := natstest.Within(t, time.Minute)
	cfg := testConfig()
	cfg.Replicas = 3
	store := New(natstest.Dial(t, url, user), cfg)
	natstest.Check(t, store.Open(ctx, true))
	for range letters {
		natstest.Must(store.js.Publish(ctx, "x.a.b", make([]byte, store.nc.MaxPayload()/letters)))(t)
	}

	got := 0
	for _, err := range store.DeadLetters(ctx, 0) {
		natstest.Check(t, err)
		got++
	}
	if got != letters {
		t.Errorf("read %d dead letters, want %d", got, letters)
	}
}

// A cluster can place the consumer of a listing on a replica that is still catching up.
func TestDeadLettersAreCompleteWhenAServerReturns(t *testing.T) {
	natstest.Long(t)
	const letters = 4
	for _, tt := range []struct {
		name          string
		leave, rejoin func(c *memcluster.Cluster)
	}{
		{"after a restart", func(c *memcluster.Cluster) { c.Stop(2) }, func(c *memcluster.Cluster) { c.Start(2) }},
		{"after a split", func(c *memcluster.Cluster) { c.Isolate(2); c.ResetRoutes() }, (*memcluster.Cluster).Heal},
	} {
		t.Run(tt.name, func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				ctx := natstest.Within(t, time.Hour)
				cfg := testConfig()
				cfg.Replicas = 3
				store := New(c.Connect(0), cfg)
				natstest.Check(t, store.Open(ctx, true))
				c.MoveLeaders(0)

				// The letters exceed one reply together, so that the listing needs a consumer.
				tt.leave(c)
				time.Sleep(5 * time.Second)
				for range letters {
					natstest.Must(store.js.Publish(ctx, "x.a.b", make([]byte, store.nc.MaxPayload()/letters)))(t)
				}
				tt.rejoin(c)

				for range 30 {
					got := 0
					for _, err := range store.DeadLetters(ctx, 0) {
						natstest.Check(t, err)
						got++
					}
					if got != letters {
						t.Fatalf("listed %d dead letters, want %d", got, letters)
					}
					time.Sleep(20 * time.Millisecond)
				}
			})
		})
	}
}
