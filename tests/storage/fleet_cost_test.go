package storage

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A fleetCost counts what a fleet causes.
type fleetCost struct {
	sent, received uint64 // messages, at the members' connections
	stored         uint64 // writes to the bucket
	allocs         uint64 // thousands of allocations, including the server's
}

// TestFleetCost limits what members cost that each campaign in one election and work in one group.
// It counts in fake time, so the machine's speed has no effect. Each limit is about a quarter above
// the usual count, which -v prints.
func TestFleetCost(t *testing.T) {
	natstest.Long(t)
	// The messages of a deploy vary by a third with the number of processors.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))

	for _, c := range []struct {
		members             int
		start, idle, deploy fleetCost
	}{
		{
			members: 30,
			start:   fleetCost{sent: 1_700, received: 2_200, stored: 220, allocs: 410},
			idle:    fleetCost{sent: 4_900, received: 8_200, stored: 1_200, allocs: 780},
			deploy:  fleetCost{sent: 3_700, received: 6_000, stored: 270, allocs: 860},
		},
		{
			members: 300,
			start:   fleetCost{sent: 10_700, received: 14_200, stored: 1_900, allocs: 2_900},
			idle:    fleetCost{sent: 25_000, received: 47_000, stored: 12_000, allocs: 4_700},
			deploy:  fleetCost{sent: 19_500, received: 36_500, stored: 2_100, allocs: 10_500},
		},
	} {
		t.Run(fmt.Sprint(c.members), func(t *testing.T) {
			if c.members > 30 {
				natstest.Gate(t)
			}
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				f := &countedFleet{t: t, link: s.Link(), js: natstest.JetStream(t, s.Connect())}
				f.measure("the start", c.start, func() { f.start(c.members) })
				f.measure("an idle minute", c.idle, func() { time.Sleep(time.Minute) })
				f.measure("the deploy", c.deploy, f.deploy)
			})
		})
	}
}

const (
	fleetPartitions = 512
	// fleetReplacements is how many members a deploy replaces. A whole one would only repeat that.
	fleetReplacements = 5
)

// A countedFleet runs members, and counts their cost.
type countedFleet struct {
	t    *testing.T
	link *natstest.Link
	js   jetstream.JetStream

	nodes          []*fabric.Node // also those that have left
	leaders, tasks atomic.Int64   // that are running
}

// start starts a few members in turn, and then all others at once. The oldest member leads, so in
// every run the deploy replaces one leader after the other.
func (f *countedFleet) start(members int) {
	for range fleetReplacements {
		f.add(1)
		time.Sleep(time.Second)
	}
	f.add(members - fleetReplacements)
	time.Sleep(fabric.DefaultLease)
}

// deploy replaces members one at a time.
func (f *countedFleet) deploy() {
	for _, old := range f.nodes[:fleetReplacements] {
		f.add(1)
		time.Sleep(time.Second)
		nodetest.Leave(f.t, old)
		time.Sleep(time.Second)
	}
}

// add starts members, which work until they leave.
func (f *countedFleet) add(count int) {
	var wg sync.WaitGroup
	nodes := make([]*fabric.Node, count)
	f.t.Cleanup(func() {
		nodetest.Leave(f.t, nodes...)
		wg.Wait()
	})

	ctx := f.t.Context()
	natstest.Check(f.t, nodetest.RunConcurrently(count, func(i int) error {
		cfg := nodetest.Config("", nodetest.NumberedPID(len(f.nodes)+i))
		cfg.NATS = []nats.Option{nats.InProcessServer(f.link)}
		n, err := fabric.Join(ctx, cfg)
		if err != nil {
			return err
		}

		// If one of these calls fails, measure finds that work is missing, or a count is too low.
		nodes[i] = n
		wg.Go(func() {
			_ = nodetest.BillingElection(n).Lead(ctx, func(ctx context.Context, _ *election.Term) error { return countWhileRunning(ctx, &f.leaders) })
		})
		wg.Go(func() {
			group := balance.Config{Group: "g", Mode: balance.Overlap, Partitions: fleetPartitions, MoveBudget: -1}
			_ = balance.Run(ctx, n, group, func(ctx context.Context, _ *balance.Task) error { return countWhileRunning(ctx, &f.tasks) })
		})
		return nil
	}))
	f.nodes = append(f.nodes, nodes...)
}

func countWhileRunning(ctx context.Context, running *atomic.Int64) error {
	running.Add(1)
	defer running.Add(-1)
	<-ctx.Done()
	return nil
}

// measure runs a phase, and checks its cost and that all work runs afterwards.
func (f *countedFleet) measure(phase string, limit fleetCost, run func()) {
	t := f.t
	before := f.total()
	run()
	after := f.total()

	if leaders, tasks := f.leaders.Load(), f.tasks.Load(); leaders != 1 || tasks != fleetPartitions {
		t.Errorf("after %s, %d leaders and %d tasks run, want 1 and %d", phase, leaders, tasks, fleetPartitions)
	}

	check := func(what string, got, limit uint64) {
		t.Logf("%s: %d %s", phase, got, what)
		if got > limit || got < limit/3 { // a limit that is far too high would hide the next regression
			t.Errorf("%s costs %d %s, want %d to %d", phase, got, what, limit/3, limit)
		}
	}
	check("sent messages", after.sent-before.sent, limit.sent)
	check("received messages", after.received-before.received, limit.received)
	check("stored writes", after.stored-before.stored, limit.stored)
	if !natstest.Race { // the detector makes pools drop their content
		check("thousand allocations", after.allocs-before.allocs, limit.allocs)
	}
}

// total returns the cost so far.
func (f *countedFleet) total() fleetCost {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	cost := fleetCost{allocs: memory.Mallocs / 1000}

	for _, n := range f.nodes {
		stats := inside.Host(n).Messages.Stats()
		cost.sent += stats.OutMsgs
		cost.received += stats.InMsgs
	}
	if len(f.nodes) > 0 {
		info := natstest.Stream(f.t, f.js, nodetest.Bucket).CachedInfo()
		cost.stored = info.State.LastSeq - info.Config.FirstSeq
	}
	return cost
}
