//go:build linux

package peers

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The benchmarks of shared values compare package values with the KV of nats.go and with etcd. The
// systems take turns, and the results are medians.
var valueWatchers = flag.Int("values.watchers", 300, "how many watchers BenchmarkValuesFanOut has, each with a connection")

// startValueSystems starts each system that is available.
func startValueSystems(b *testing.B, servers int) (all []*valueSystem) {
	for _, name := range valueSystemNames {
		if s := startValueSystem(b, name, servers); s != nil {
			all = append(all, s)
		}
	}
	return all
}

// An audience is a writer and its watchers.
type audience struct {
	writer   valueClient
	watchers int
	round    atomic.Pointer[round]
	rounds   int
}

// A round is the delivery of one value to all watchers.
type round struct {
	value   string
	missing atomic.Int64
	reached []atomic.Bool
	done    chan struct{}
}

// newAudience returns when all watchers have a first value.
func newAudience(b *testing.B, s *valueSystem, watchers int) *audience {
	a := &audience{writer: s.dial(b, s.urls, true), watchers: watchers}
	first := a.nextRound()
	natstest.Check(b, a.writer.put(b.Context(), watchedKey, first.value))

	for i := range watchers {
		client := s.dial(b, s.urls, false)
		go client.watch(b.Context(), func(value string) {
			if r := a.round.Load(); value == r.value && !r.reached[i].Swap(true) && r.missing.Add(-1) == 0 {
				close(r.done)
			}
		})
	}
	natstest.AwaitWithin(b, waitTimeout, "the first value of "+s.name, first.done)
	return a
}

func (a *audience) nextRound() *round {
	a.rounds++
	r := &round{value: fmt.Sprintf("%0100d", a.rounds), reached: make([]atomic.Bool, a.watchers), done: make(chan struct{})}
	r.missing.Store(int64(a.watchers))
	a.round.Store(r)
	return r
}

// deliver returns when all watchers have a new value. During an outage, a further put starts every
// writeInterval, so that the result does not depend on a client's timeout.
func (a *audience) deliver(b *testing.B, outage bool) {
	r := a.nextRound()
	if !outage {
		natstest.Check(b, a.writer.put(b.Context(), watchedKey, r.value))
		natstest.AwaitWithin(b, waitTimeout, "the value", r.done)
		return
	}

	ctx, stored := context.WithTimeout(b.Context(), waitTimeout)
	defer stored()
	for ctx.Err() == nil {
		go func() {
			try, cancel := context.WithTimeout(ctx, writeTimeout)
			defer cancel()
			if a.writer.put(try, watchedKey, r.value) == nil {
				stored()
			}
		}()
		select {
		case <-r.done:
			return
		case <-time.After(writeInterval):
		}
	}
	natstest.AwaitWithin(b, waitTimeout, "the value", r.done)
}

// BenchmarkValuesFanOut measures the time from the start of a put until all watchers have it.
func BenchmarkValuesFanOut(b *testing.B) {
	for _, servers := range []int{1, clusterSize} {
		b.Run(fmt.Sprint("servers=", servers), func(b *testing.B) {
			audiences, took := map[string]*audience{}, map[string][]time.Duration{}
			for _, s := range startValueSystems(b, servers) {
				audiences[s.name] = newAudience(b, s, *valueWatchers)
			}
			time.Sleep(time.Second) // etcd's watchers catch up in the background

			for b.Loop() {
				for name, a := range audiences {
					began := time.Now()
					a.deliver(b, false)
					took[name] = append(took[name], time.Since(began))
					time.Sleep(20 * time.Millisecond) // so that what remains does not slow the next system
				}
			}
			for name := range took {
				reportPercentiles(b, name, took[name])
			}
		})
	}
}

// BenchmarkValuesPut lets 16 callers of one client write a key each, for a second per iteration.
func BenchmarkValuesPut(b *testing.B) {
	const callers = 16
	for _, servers := range []int{1, clusterSize} {
		b.Run(fmt.Sprint("servers=", servers), func(b *testing.B) {
			clients, rates := map[string]valueClient{}, map[string][]float64{}
			for _, s := range startValueSystems(b, servers) {
				clients[s.name] = s.dial(b, s.urls, true)
				putRate(b, clients[s.name], callers) // creates the keys
			}

			for b.Loop() {
				for name, client := range clients {
					rates[name] = append(rates[name], putRate(b, client, callers))
				}
			}
			for name, all := range rates {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], name+"-puts/s")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func putRate(b *testing.B, client valueClient, callers int) float64 {
	var puts atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for i := range callers {
		wg.Go(func() {
			for key := fmt.Sprint("k", i); time.Since(began) < time.Second; {
				if err := client.put(b.Context(), key, fmt.Sprintf("%0100d", puts.Add(1))); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	return float64(puts.Load()) / time.Since(began).Seconds()
}

// BenchmarkValuesRestart kills a single server and starts it a second later. It measures the time
// from that start until a watcher has a new value.
func BenchmarkValuesRestart(b *testing.B) {
	measureRecovery(b, 1, func(b *testing.B, s *valueSystem, _ *audience) {
		old := s.servers[0].cmd
		s.servers[0].kill()
		time.Sleep(time.Second)

		cmd := exec.Command(old.Path, old.Args[1:]...)
		cmd.Env = old.Env
		run(b, cmd)
	})
}

// BenchmarkValuesLeaderLoss kills the leading server of three. It measures the time from then until
// a watcher has a new value. The NATS servers are embedded ones, and so elect early.
func BenchmarkValuesLeaderLoss(b *testing.B) {
	measureRecovery(b, clusterSize, func(b *testing.B, s *valueSystem, a *audience) {
		s.servers[natstest.Must(a.writer.leadingServer(b.Context(), s.urls))(b)].kill()
	})
}

// measureRecovery causes fault in new servers for each iteration.
func measureRecovery(b *testing.B, servers int, fault func(*testing.B, *valueSystem, *audience)) {
	for _, name := range valueSystemNames {
		b.Run(name, func(b *testing.B) {
			var took []time.Duration
			for b.Loop() {
				s := startValueSystem(b, name, servers)
				if s == nil {
					b.SkipNow()
				}
				a := newAudience(b, s, 1)
				time.Sleep(time.Second)

				fault(b, s, a)
				began := time.Now()
				a.deliver(b, true)
				took = append(took, time.Since(began))
			}
			reportPercentiles(b, name, took)
		})
	}
}

// BenchmarkValuesCached reads one value from the node's copy, on all processors.
func BenchmarkValuesCached(b *testing.B) {
	s := startValueSystem(b, "fabric", 1)
	client := s.dial(b, s.urls, true).(fabricValues)
	natstest.Check(b, client.put(b.Context(), watchedKey, "on"))
	natstest.Must(client.set.Cached(b.Context()))(b)

	b.ReportAllocs()
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		for ctx := b.Context(); pb.Next(); {
			view, err := client.set.Cached(ctx)
			if _, ok := view.Get(watchedKey); err != nil || !ok {
				b.Errorf("found the key: %v, %v", ok, err)
			}
		}
	})
}
