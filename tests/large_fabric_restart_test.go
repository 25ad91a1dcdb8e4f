//go:build unix

package tests

import (
	"bytes"
	"crypto/rand"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// After a restart of the server, all members ask at once whether they have missed a change. If each
// of them fetched the whole list, the cost would grow with the square of their number, and in a
// fabric of thousands the renewals would wait behind those reads until the leases expire.
func TestRestartCostGrowsLinearly(t *testing.T) {
	natstest.GateInFakeTime(t)
	const few, many = 40, 120
	small, large := measureRestart(t, few), measureRestart(t, many)
	t.Logf("each of %d members: %+v; each of %d: %+v", few, small, many, large)

	if limit := 1.25 * small.reads; large.reads > limit {
		t.Errorf("each of %d members makes %.1f reads, want at most %.1f", many, large.reads, limit)
	}
	if limit := 1.25 * small.bytes; large.bytes > limit {
		t.Errorf("each of %d members receives %.0f bytes, want at most %.0f", many, large.bytes, limit)
	}
}

// A restartCost is what a restart of the server costs one member on average.
type restartCost struct{ reads, bytes float64 }

// measureRestart counts in fake time, from an outage of 1 s until all members have caught up.
func measureRestart(t *testing.T, members int) (cost restartCost) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var reads, lapses atomic.Int64
		server := s.Link().Tap(func(data []byte) { reads.Add(int64(bytes.Count(data, []byte("PUB $JS.API.")))) })
		nodes := joinMany(t, "", members, func(cfg *fabric.Config) {
			cfg.NATS = []nats.Option{nats.InProcessServer(server)}
			cfg.Meta = incompressibleMeta()
		})
		for _, n := range nodes {
			go countExpiredLeases(t.Context(), n, &lapses)
		}
		received := func() (total uint64) {
			for _, n := range nodes {
				total += inside.Host(n).Messages.Stats().InBytes
			}
			return total
		}
		time.Sleep(2 * time.Second)

		readsBefore, receivedBefore := reads.Load(), received()
		s.Stop()
		time.Sleep(time.Second)
		s.Start()
		time.Sleep(fabric.DefaultLease)
		cost.reads = float64(reads.Load()-readsBefore) / float64(members)
		cost.bytes = float64(received()-receivedBefore) / float64(members)

		if got := lapses.Load(); got != 0 {
			t.Errorf("%d of %d members lost their lease, want none", got, members)
		}
		if cost.reads < 1 {
			t.Errorf("each of %d members made %.1f reads, want at least one after its reconnect", members, cost.reads)
		}
	})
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
