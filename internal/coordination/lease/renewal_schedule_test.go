package lease_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestCostOfEarlyRenewals(t *testing.T) {
	natstest.Long(t)
	const s = time.Second
	for _, c := range []struct {
		name          string
		replicas      int
		lease, grace  time.Duration
		idle, holding int // renewals in a minute
	}{
		{"the default lease", 3, 5 * s, s, 52, 52},
		{"a short lease", 3, 3 * s, s, 87, 87},
		{"no grace", 3, 15 * s, 0, 17, 17},
		{"a command", 3, 15 * s, commandGrace, 17, 23},
		{"a strict share", 3, 15 * s, 3 * s, 17, 52},
		{"the longest grace", 3, 15 * s, 7 * s, 17, 52},
		{"a lease with time to spare", 3, 30 * s, 6 * s, 9, 9},
		{"one server", 1, 15 * s, 3 * s, 11, 11},
	} {
		scriptedReplicas(t, c.replicas, func(t *testing.T, w *simWorld) {
			w.s.loseBucket() // so that the next one allows the lease
			a := crashAtEnd(t, w.join(t, "a", c.lease))
			check := func(when string, want int) {
				const minutes = 10
				n, _ := w.s.countRequests(minutes*time.Minute, 0)
				if got := n / minutes; got < want-1 || got > want+1 {
					t.Errorf("%s: %d renewals a minute %s, want %d", c.name, got, when, want)
				}
			}

			check("before the terms", c.idle)
			first := acquire(t, a, "c.e.x", c.grace)
			second := acquire(t, a, "c.e.y", c.grace)
			natstest.Check(t, first.Release(t.Context()))
			check("while a term remains", c.holding)
			natstest.Check(t, second.Release(t.Context()))
			check("after the terms", c.idle)
		})
	}
}

// The last renewal may be too old for the grace of a term that has just begun.
func TestNewTermOutlastsAnElection(t *testing.T) {
	scriptedReplicas(t, 3, func(t *testing.T, w *simWorld) {
		a := crashAtEnd(t, w.join(t, "a", 15*time.Second))
		forEachPhase(t, a, func(phase time.Duration) {
			g := acquire(t, a, "c.e.x", 3*time.Second)
			time.Sleep(20 * time.Millisecond)
			w.s.dropRequests(9 * time.Second)
			time.Sleep(a.Lease())
			if !g.Valid() {
				t.Fatalf("a term that began %v after a renewal has ended", phase)
			}
			natstest.Check(t, g.Release(t.Context()))
		})
	})
}
