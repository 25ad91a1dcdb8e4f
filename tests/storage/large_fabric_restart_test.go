//go:build unix

package storage

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// After a restart of the server, all members ask at once whether they have missed a change. If each
// of them fetched the whole list, the cost would grow with the square of their number, and in a
// fabric of thousands the renewals would wait behind those reads until the leases expire.
func TestRestartCostGrowsLinearly(t *testing.T) {
	natstest.Gate(t)
	const few, many = 40, 120
	small, large := measureRestart(t, few), measureRestart(t, many)
	t.Logf("%d members: %+v; %d members: %+v", few, small, many, large)

	if got, limit := large.follower.reads, 1.25*small.follower.reads; got > limit {
		t.Errorf("a follower among %d members makes %.1f reads, want at most %.1f", many, got, limit)
	}
	if got, limit := large.follower.bytes, 1.25*small.follower.bytes; got > limit {
		t.Errorf("a follower among %d members receives %.0f bytes, want at most %.0f", many, got, limit)
	}

	// The coordinator rereads the claim and the session of every member, once or twice. That
	// depends on the random time of its periodic resync, so it gets limits instead of a comparison.
	const maxReads, maxBytes = 5 * many, 10_000 * many
	if got := large.coordinator.reads; got > maxReads {
		t.Errorf("the coordinator of %d members makes %.0f reads, want at most %d", many, got, maxReads)
	}
	if got := large.coordinator.bytes; got > maxBytes {
		t.Errorf("the coordinator of %d members receives %.0f bytes, want at most %d", many, got, maxBytes)
	}
}

// A memberCost counts a member's requests to JetStream, and the bytes that it receives.
type memberCost struct{ reads, bytes float64 }

// A restartCost is what a restart of the server costs the coordinator, and the average follower.
type restartCost struct{ coordinator, follower memberCost }

// measureRestart counts in fake time, from an outage of 1 s until all members have caught up.
func measureRestart(t *testing.T, members int) (cost restartCost) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		reads := map[fabric.PID]*atomic.Int64{}
		for i := range members {
			reads[nodetest.NumberedPID(i)] = new(atomic.Int64)
		}
		link := s.Link()
		nodes := nodetest.JoinMany(t, "", members, func(cfg *fabric.Config) {
			count := reads[cfg.PID]
			server := link.Tap(func(data []byte) { count.Add(int64(bytes.Count(data, []byte("PUB $JS.API.")))) })
			cfg.NATS = []nats.Option{nats.InProcessServer(server)}
			cfg.Meta = incompressibleMeta()
		})
		var lapses atomic.Int64
		for _, n := range nodes {
			go nodetest.CountExpiredLeases(t.Context(), n, &lapses)
		}
		totals := func() (costs []memberCost) {
			for _, n := range nodes {
				costs = append(costs, memberCost{
					reads: float64(reads[n.PID()].Load()),
					bytes: float64(inside.Host(n).Messages.Stats().InBytes),
				})
			}
			return costs
		}
		time.Sleep(2 * time.Second)

		// Beacons repeat the last change. Make that the same in every run, instead of whichever
		// members happened to join last.
		natstest.Check(t, nodes[0].SetMetaKey(t.Context(), "changed", "last"))
		time.Sleep(2 * time.Second)

		before := totals()
		s.Stop()
		time.Sleep(time.Second)
		s.Start()
		time.Sleep(fabric.DefaultLease)
		cost = newRestartCost(before, totals())

		if got := lapses.Load(); got != 0 {
			t.Errorf("%d of %d members lost their lease, want none", got, members)
		}
		if got := cost.follower.reads; got < 1 {
			t.Errorf("a follower among %d members made %.1f reads, want at least one after its reconnect", members, got)
		}
	})
	return cost
}

// newRestartCost subtracts the totals of each member. The coordinator is the one that reads most.
func newRestartCost(before, after []memberCost) restartCost {
	costs := make([]memberCost, len(after))
	for i := range costs {
		costs[i] = memberCost{reads: after[i].reads - before[i].reads, bytes: after[i].bytes - before[i].bytes}
	}
	slices.SortFunc(costs, func(a, b memberCost) int { return cmp.Compare(b.reads, a.reads) })

	cost := restartCost{coordinator: costs[0]}
	followers := costs[1:]
	for _, c := range followers {
		cost.follower.reads += c.reads / float64(len(followers))
		cost.follower.bytes += c.bytes / float64(len(followers))
	}
	return cost
}

// incompressibleMeta returns metadata with which even a short list of members takes several pages.
func incompressibleMeta() map[string]string {
	meta := map[string]string{}
	for _, key := range []string{"a", "b", "c", "d"} {
		meta[key] = rand.Text() + rand.Text() + rand.Text() + rand.Text()
	}
	return meta
}
