package mail

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

func TestDeadLettersAreReadAhead(t *testing.T) {
	natstest.Medium(t)
	const roundTrip = 10 * time.Millisecond
	for _, tt := range []struct {
		name                         string
		letters, size, maxRoundTrips int
	}{
		{name: "all fit into one reply", letters: 1000, size: 100, maxRoundTrips: 20},
		{name: "they need several replies", letters: 1000, size: 5000, maxRoundTrips: 20},
		{name: "each fills a reply", letters: 3, size: 1 << 20, maxRoundTrips: 10},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			ctx, link := natstest.Within(t, time.Hour), s.Link()
			store := New(natstest.Dial(t, "", link.Options()...), testConfig())
			natstest.Check(t, store.Open(ctx, true))
			var want []uint64
			for range tt.letters {
				want = append(want, natstest.Must(store.js.Publish(ctx, "x.a.b", make([]byte, tt.size)))(t).Sequence)
			}
			link.Delay(roundTrip)

			began := time.Now()
			var got []uint64
			for m, err := range store.DeadLetters(ctx, 0) {
				natstest.Check(t, err)
				got = append(got, m.Sequence)
			}

			if !slices.Equal(got, want) {
				t.Errorf("listed %d dead letters, want all %d in order", len(got), len(want))
			}
			if got := int(time.Since(began) / roundTrip); got > tt.maxRoundTrips {
				t.Errorf("the listing took %d round trips, want at most %d", got, tt.maxRoundTrips)
			}
		})
	}
}

// The caller acts on the stream or loses replies while the reader holds a consumer.
func TestDeadLettersSurviveChangesDuringAListing(t *testing.T) {
	natstest.Medium(t)
	const letters = 2 * maxDeadFetch
	for _, tt := range []struct {
		name   string
		change func(t *testing.T, store *Store, link *natstest.Link)
		want   int
	}{
		{name: "replies are lost", want: letters, change: func(_ *testing.T, _ *Store, link *natstest.Link) {
			link.CutReplies()
			time.AfterFunc(3*time.Second, link.Heal)
		}},
		{name: "the rest is purged", want: 2 + maxDeadFetch, change: func(t *testing.T, store *Store, _ *natstest.Link) {
			natstest.Check(t, store.PurgeDead(t.Context(), math.MaxUint64))
		}},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			ctx, link := natstest.Within(t, time.Hour), s.Link()
			store := New(natstest.Dial(t, "", link.Options()...), testConfig())
			natstest.Check(t, store.Open(ctx, true))
			for range letters {
				natstest.Must(store.js.Publish(ctx, "x.a.b", nil))(t)
			}

			got := 0
			for _, err := range store.DeadLetters(ctx, 0) {
				natstest.Check(t, err)
				got++
				if got == 10 {
					tt.change(t, store, link)
				}
			}
			if got != tt.want {
				t.Errorf("listed %d dead letters, want %d", got, tt.want)
			}
		})
	}
}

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
