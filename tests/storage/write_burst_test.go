package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

const burstWriteTime = 10 * time.Millisecond

// A slowFabric is a fabric whose disk takes burstWriteTime for each write to the bucket.
type slowFabric struct {
	t      *testing.T
	server *natstest.Server
	disk   *natstest.Disk
	nodes  []*fabric.Node

	ctx    context.Context // of the work
	cancel context.CancelFunc
	work   sync.WaitGroup
	done   atomic.Int64 // the units of work that have succeeded

	unsent atomic.Pointer[string] // the message about a write that timed out before its turn
}

func newSlowFabric(t *testing.T, s *natstest.Server, nodes int) *slowFabric {
	f := &slowFabric{t: t, server: s}
	for i := range nodes {
		cfg := fabric.Config{
			Cluster: "c", PID: fabric.PID(fmt.Sprint("n", i)), NATS: s.Link().Options(),
			Logger: natstest.OnLog(f.noteUnsentWrite),
		}
		node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
		t.Cleanup(func() { node.Leave(natstest.Within(t, time.Minute)) })
		f.nodes = append(f.nodes, node)
	}
	f.disk = s.SlowDisk(natstest.BucketWrites, burstWriteTime)
	f.ctx, f.cancel = context.WithCancel(t.Context())
	t.Cleanup(f.stop)
	return f
}

func (f *slowFabric) noteUnsentWrite(r slog.Record) {
	for attr := range r.Attrs {
		if err, _ := attr.Value.Any().(error); errors.Is(err, kv.ErrNotSent) {
			f.unsent.Store(&r.Message)
		}
	}
}

func (f *slowFabric) stop() {
	f.cancel()
	f.work.Wait()
}

// spread starts n calls of run, on all nodes in turn.
func (f *slowFabric) spread(n int, run func(node *fabric.Node, i int) error) {
	for i := range n {
		f.work.Go(func() {
			if err := run(f.nodes[i%len(f.nodes)], i); err != nil && f.ctx.Err() == nil {
				f.t.Errorf("unit %d: %v", i, err)
			}
		})
	}
}

// hold counts a unit of work, unless it has failed with err, and keeps it until ctx ends.
func (f *slowFabric) hold(ctx context.Context, err error) error {
	if err == nil {
		f.done.Add(1)
		<-ctx.Done()
	}
	return err
}

func (f *slowFabric) awaitDone(n int) {
	for began := time.Now(); f.done.Load() < int64(n); time.Sleep(burstWriteTime) {
		if f.t.Failed() || time.Since(began) > 2*time.Minute {
			f.t.Fatalf("%d of %d units of work are done", f.done.Load(), n)
		}
	}
}

func (f *slowFabric) election(node *fabric.Node, name string) *election.Election {
	return natstest.Must(election.New(node, election.Config{Name: name}))(f.t)
}

// checkpoints stores n values and reads them. It uses Group.Put, which does not retry a timeout.
func (f *slowFabric) checkpoints(n, size int) {
	groups := map[*fabric.Node]*balance.Group{}
	for _, node := range f.nodes {
		cfg := balance.Config{Group: string(node.PID()), Mode: balance.StrictIndex, OnChange: func(balance.Share) {}}
		groups[node] = natstest.Must(balance.Join(f.ctx, node, cfg))(f.t)
	}
	f.spread(n, func(node *fabric.Node, i int) error {
		key := fmt.Sprint("k", i)
		if err := groups[node].Put(f.ctx, 0, key, make([]byte, size)); err != nil {
			return err
		}
		_, err := groups[node].Get(f.ctx, key)
		return f.hold(f.ctx, err)
	})
}

func (f *slowFabric) elections(n int) {
	f.spread(n, func(node *fabric.Node, i int) error {
		return f.election(node, fmt.Sprint("u", i)).Lead(f.ctx, func(ctx context.Context, term *election.Term) error {
			return f.hold(ctx, term.Put(ctx, "position", nil))
		})
	})
}

func (f *slowFabric) jobs(n int) {
	f.spread(n, func(node *fabric.Node, i int) error {
		return f.election(node, fmt.Sprint("u", i)).Each(f.ctx, election.Every(10*time.Second), func(ctx context.Context, _ *election.Term, _ time.Time) error {
			_ = f.hold(ctx, nil)
			return ctx.Err()
		})
	})
}

// consumers starts 10 groups of 3, which handle n messages in all.
func (f *slowFabric) consumers(n int) {
	const groups = 10
	js := natstest.JetStream(f.t, f.server.Connect())
	natstest.CreateStream(f.t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
	for i := range n / groups {
		natstest.Must(js.Publish(f.ctx, fmt.Sprint("orders.", i), nil))(f.t)
	}
	f.spread(3*groups, func(node *fabric.Node, i int) error {
		name := fmt.Sprint("g", i/3)
		c, err := consume.Join(f.ctx, node, consume.Config{Stream: "ORDERS", Group: name, KeyToken: 2})
		if err != nil {
			return err
		}
		return c.Handle(f.ctx, func(context.Context, *consume.Message) error {
			f.done.Add(1)
			return nil
		})
	})
}

func (f *slowFabric) locks(n int) {
	f.spread(n, func(node *fabric.Node, i int) error {
		locker := natstest.Must(lock.New(node, lock.Config{}))(f.t)
		return locker.Do(f.ctx, fmt.Sprint(i), func(ctx context.Context, _ *lock.Lock) error { return f.hold(ctx, nil) })
	})
}

// Each row starts and then stops more work at once than the disk can store within a lease. An
// unrelated release does not have to wait for it.
func TestWriteBurstsCostNoLease(t *testing.T) {
	natstest.Gate(t)
	for _, row := range []struct {
		name  string
		units int
		start func(f *slowFabric, units int)
	}{
		{"checkpoints", 1024, func(f *slowFabric, n int) { f.checkpoints(n, 8) }},
		{"long checkpoints", 30, func(f *slowFabric, n int) { f.checkpoints(n, 100<<10) }},
		{"elections", 500, (*slowFabric).elections},
		{"jobs", 300, (*slowFabric).jobs},
		{"consumers", 900, (*slowFabric).consumers},
		{"locks", 600, (*slowFabric).locks},
	} {
		for _, nodes := range []int{3, 30} {
			t.Run(fmt.Sprintf("%s on %d nodes", row.name, nodes), func(t *testing.T) {
				if nodes > 3 && row.name != "elections" {
					natstest.Slow(t)
				}
				natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
					newSlowFabric(t, s, nodes).checkBurst(row.start, row.units)
				})
			})
		}
	}
}

// watchLeases samples the leases of all nodes until check is called, which fails the test if one
// has come close to its end.
func (f *slowFabric) watchLeases() (check func()) {
	watch, stopWatch := context.WithCancel(f.t.Context())
	leastLeft := natstest.Go(func() time.Duration {
		least := fabric.DefaultLease
		for tick := time.Tick(50 * time.Millisecond); ; {
			for _, node := range f.nodes {
				least = min(least, node.LeaseLeft())
			}
			select {
			case <-tick:
			case <-watch.Done():
				return least
			}
		}
	})
	return func() {
		stopWatch()
		least := <-leastLeft
		f.t.Logf("%v was left of each lease", least)
		if least < fabric.DefaultLease/4 {
			f.t.Errorf("only %v was left of a lease", least)
		}
	}
}

func (f *slowFabric) checkBurst(start func(*slowFabric, int), units int) {
	t := f.t
	checkLeases := f.watchLeases()

	bystander := natstest.Must(f.election(f.nodes[0], "bystander").Campaign(t.Context()))(t)
	began := time.Now()
	start(f, units)
	time.Sleep(time.Second)
	natstest.Check(t, bystander.Resign(natstest.Within(t, 2*time.Second)))
	f.awaitDone(units)
	took, busy := time.Since(began), time.Duration(f.disk.Stored())*burstWriteTime
	if message := f.unsent.Load(); message != nil {
		t.Errorf("waiting for its turn used up the timeout of a write: %s", *message)
	}
	f.stop()
	time.Sleep(2 * fabric.DefaultLease) // replaced pages are deleted later
	checkLeases()

	t.Logf("the start took %v; the disk was busy for %v", took, busy)
	if busy < max(fabric.DefaultLease, took/2) {
		t.Errorf("the disk was busy for %v of %v, want half of that and over a lease", busy, took)
	}
}

// The old holder stores a last checkpoint and the new one reads it, while each of their nodes has a
// thousand other checkpoints waiting.
func TestHandoversDoNotWaitForCheckpoints(t *testing.T) {
	natstest.Medium(t)
	type values interface {
		Get(context.Context, string) ([]byte, error)
		Put(context.Context, string, []byte) error
	}
	type work func(context.Context, values) error
	term := func(ctx context.Context, f *slowFabric, node *fabric.Node, w work) error {
		return f.election(node, "e").Lead(ctx, func(ctx context.Context, term *election.Term) error { return w(ctx, term) })
	}
	partition := func(ctx context.Context, _ *slowFabric, node *fabric.Node, w work) error {
		cfg := balance.Config{Group: "g", Mode: balance.StrictIndex, Partitions: 1}
		return balance.Run(ctx, node, cfg, func(ctx context.Context, task *balance.Task) error { return w(ctx, task) })
	}
	for name, row := range map[string]struct {
		run       func(context.Context, *slowFabric, *fabric.Node, work) error
		hasStored bool // the old holder has stored a value before the burst
		limit     time.Duration
	}{
		"term":      {run: term, limit: 2 * time.Second},
		"partition": {run: partition, hasStored: true, limit: 2 * time.Second},
		// Its first Put also writes and confirms the fence. The burst takes 20 s.
		"partition without a fence": {run: partition, limit: 4 * time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			f := newSlowFabric(t, s, 2)
			first, stopFirst := context.WithCancel(f.ctx)
			burstBegun, resumed := make(chan struct{}), make(chan string, 1)
			f.work.Go(func() {
				_ = row.run(first, f, f.nodes[0], func(ctx context.Context, v values) error {
					if row.hasStored {
						_ = v.Put(ctx, "k", []byte("first"))
					}
					<-burstBegun
					_ = v.Put(fabric.Held(ctx), "k", []byte("waits when the handover begins"))
					<-ctx.Done()
					return v.Put(fabric.Held(ctx), "k", []byte("last"))
				})
			})
			time.Sleep(5 * time.Second)
			f.work.Go(func() {
				_ = row.run(f.ctx, f, f.nodes[1], func(ctx context.Context, v values) error {
					value, err := v.Get(ctx, "k")
					resumed <- string(value)
					return f.hold(ctx, err)
				})
			})
			time.Sleep(5 * time.Second)

			f.checkpoints(2000, 8)
			time.Sleep(100 * time.Millisecond)
			close(burstBegun)
			time.Sleep(100 * time.Millisecond)
			began := time.Now()
			stopFirst()
			got := natstest.Await(t, "the next holder", resumed)
			took := time.Since(began)
			t.Logf("the handover took %v", took)
			if got != "last" || took > row.limit {
				t.Errorf("the next holder read %q after %v, want the last checkpoint within %v", got, took, row.limit)
			}
		})
	}
}

// Storing all the interruptions takes longer than the timeout of each.
func TestManyInterruptedJobsAreNoCrashes(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const jobs = 200
		f := newSlowFabric(t, s, 1)
		f.jobs(jobs)
		f.awaitDone(jobs)
		f.stop()
		for i := range jobs {
			runs := natstest.Must(f.election(f.nodes[0], fmt.Sprint("u", i)).Runs(t.Context()))(t)
			if len(runs) != 1 || runs[0].Interrupted.IsZero() {
				t.Fatalf("job %d has the runs %+v, want one that was interrupted", i, runs)
			}
		}
	})
}
