package lease_test

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Processes renew on a shared tick, whenever they have started, so that the server wakes up rarely.
// That must neither delay a renewal nor make renewals much more frequent. Each process renews on
// about every eighth tick, and they must not all choose the same one.
func TestRenewalsShareTicks(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const (
			processes        = 20
			interval         = ttl * 3 / 8
			ticksPerInterval = 8
		)
		tick := lease.RenewalTick(ttl)

		var mu sync.Mutex
		renewals := map[string][]time.Time{} // by the subject of the session
		_, nc := connect(t, s)
		natstest.Subscribe(t, nc, "fab.test.production.kv.s.*", func(m *nats.Msg) {
			mu.Lock()
			defer mu.Unlock()
			renewals[m.Subject] = append(renewals[m.Subject], time.Now())
		})

		var all []*proc
		for i := range processes {
			all = append(all, start(t, s, string(rune('a'+i))))
			time.Sleep(rand.N(interval))
		}
		measureFrom := time.Now().Add(interval) // by then, every process has renewed once
		time.Sleep(time.Minute)

		mu.Lock()
		defer mu.Unlock()
		usedTicks := map[int]bool{} // by their position in the interval
		var gapSum time.Duration
		var gapCount int
		for session, times := range renewals {
			for i, at := range times[1:] {
				if at.Before(measureFrom) {
					continue
				}
				if offset := at.Sub(at.Truncate(tick)); offset > time.Millisecond {
					t.Errorf("%s renewed %v after a tick, want at most 1ms; the tick is %v", session, offset, tick)
				}
				gap := at.Sub(times[i])
				if gap > interval {
					t.Errorf("%s renewed %v after its previous renewal, want at most %v", session, gap, interval)
				}

				tickNumber := int(at.Sub(measureFrom.Truncate(tick)) / tick)
				usedTicks[tickNumber%ticksPerInterval] = true
				gapSum += gap
				gapCount++
			}
		}

		if got := len(renewals); got != processes {
			t.Errorf("got renewals from %d processes, want %d", got, processes)
		}
		if got, want := len(usedTicks), ticksPerInterval/2; got < want {
			t.Errorf("got renewals on %d of the %d ticks of an interval, want at least %d", got, ticksPerInterval, want)
		}
		if got, want := gapSum/time.Duration(gapCount), interval*97/100; got < want {
			t.Errorf("got a mean time of %v between renewals, want at least %v", got, want)
		}
		leave(t, all...)
	})
}
