package lease_test

import (
	"cmp"
	"context"
	"flag"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var (
	simFaults = flag.Int("sim.faults", 0, "faults of TestSimulation; 0 is 50,000, or an eighth of it")
	simSeed   = flag.Uint64("sim.seed", 0, "first seed of TestSimulation; 0 is a new one")
	simLog    = flag.Bool("sim.log", false, "let the sessions of TestSimulation log to stderr")
)

// simRound is the largest share of faults for one world. Every second world has a replicated
// bucket.
const simRound = 10_000

// TestSimulation runs sessions, claims and the values stored under them against a simulated server.
// Messages are lost, delayed, duplicated and reordered. The server returns stale reads, expires records
// early, elects leaders, becomes unavailable and rolls back. Machines are suspended, are disconnected and crash. simChecker checks
// the stored records, and natstest.CheckLeaderPeriods the periods in which processes consider themselves
// leaders.
//
//	FABRIC_TEST=ci go test ./internal/coordination/lease -run TestSimulation -sim.faults 1000000 -v -timeout 1h
func TestSimulation(t *testing.T) {
	natstest.Long(t)
	seed := cmp.Or(*simSeed, rand.Uint64())
	t.Logf("seed: -sim.seed %d", seed)
	var all simResult
	faults := cmp.Or(*simFaults, natstest.Fewer(50_000))
	for left := faults; left > 0 && !t.Failed(); seed++ {
		// A world can far exceed its share. Count only the share, so both kinds of bucket run.
		share := min(left, simRound, (faults+1)/2)
		result := simulate(t, seed, share)
		t.Logf("seed %d: %d faults", seed, result.faults)
		all.add(result)
		left -= share
	}
	t.Logf("%+v", all)
	per := func(n, every int) bool { return n >= all.faults/every }
	if !per(all.terms, 40) || !per(all.joins, 500) || !per(all.lost, 400) || !per(all.observed, 40) || all.endedByExit == 0 || !per(all.ends["deposed"], 1000) {
		t.Errorf("too little happened for the test to mean anything: %+v", all)
	}
	if all.duplicates == 0 {
		t.Error("no write was answered as a duplicate")
	}
}

// A simResult is what happened in simulations.
type simResult struct {
	faults, terms, joins, lost, observed, endedByExit int
	duplicates                                        int
	time                                              time.Duration
	kinds                                             map[string]int
	ends                                              map[string]int
}

func (r *simResult) add(o simResult) {
	r.faults, r.terms, r.joins, r.time = r.faults+o.faults, r.terms+o.terms, r.joins+o.joins, r.time+o.time
	r.lost, r.observed, r.endedByExit = r.lost+o.lost, r.observed+o.observed, r.endedByExit+o.endedByExit
	r.duplicates += o.duplicates
	sum := func(into *map[string]int, from map[string]int) {
		if *into == nil {
			*into = map[string]int{}
		}
		for k, n := range from {
			(*into)[k] += n
		}
	}
	sum(&r.kinds, o.kinds)
	sum(&r.ends, o.ends)
}

// simulate runs one world until it has seen that many faults.
func simulate(t *testing.T, seed uint64, faults int) (result simResult) {
	natstest.FakeTime(t, func(t *testing.T) {
		s := newSimServer(seed)
		defer s.close()
		w := &simWorld{
			t: t, s: s, rand: rand.New(rand.NewPCG(seed, 2)), procs: make([]*simProc, simCandidates), replicas: 1 + 2*int(seed%2),
			history: map[string][]natstest.LeaderPeriod{}, ends: map[string]int{}, seen: map[string][]lease.Holder{},
		}
		began := time.Now()
		w.createBucket()
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for i := range simCandidates {
			w.procs[i] = &simProc{link: s.newLink(), crash: func() {}}
			wg.Go(func() { w.runProcesses(ctx, i, rand.New(rand.NewPCG(seed, uint64(i+3)))) })
		}
		leave := w.observer(ctx, &wg)
		healed := w.nemesis(faults)
		for _, name := range simClaims {
			w.checkSeen(name)
		}
		stop()
		wg.Wait()
		leave()
		for name, history := range w.history {
			wrongs := natstest.Leaderless(history, healed, leaderBound)
			if name != simRoster {
				wrongs = append(wrongs, natstest.CheckLeaderPeriods(history)...)
			}
			for _, wrong := range wrongs {
				t.Errorf("seed %d: %s: %s", seed, name, wrong)
			}
			result.terms += len(history)
		}
		for i, wrong := range s.checker.wrong {
			if i < 10 {
				t.Errorf("seed %d: %s", seed, wrong)
			}
		}
		result.faults, result.joins, result.kinds, result.ends = s.faultCount(), w.joins, s.faults, w.ends
		result.duplicates = s.duplicateCount()
		result.lost, result.observed, result.endedByExit, result.time = w.ends["lost"], w.observed, s.checker.endedByExit, time.Since(began)
	})
	return result
}

// createBucket opens the bucket with the longest lease, so that every process may have it.
func (w *simWorld) createBucket() {
	nc := natstest.Must(w.connect(w.s.newLink()))(w.t)
	defer nc.Close()
	natstest.Check(w.t, w.bucket(nc, simLongest, simLogger("first")).Open(w.t.Context()))
}

// observer follows the claims over its own link, which suffers only the faults of notifications and reads.
// Call the returned function after ctx has ended.
func (w *simWorld) observer(ctx context.Context, wg *sync.WaitGroup) (leave func()) {
	nc := natstest.Must(w.connect(w.s.newLink()))(w.t)
	b := w.bucket(nc, simLongest, simLogger("observer"))
	s := natstest.Must(lease.Start(ctx, b, lease.Config{PID: "observer", Passive: true, Logger: simLogger("observer")}))(w.t)
	for _, name := range simClaims {
		wg.Go(func() { w.observe(ctx, s, name) })
	}
	return func() {
		nc.Close()
		if err := s.Leave(context.WithoutCancel(ctx)); err != nil {
			w.t.Errorf("observer: %v", err)
		}
	}
}
