package healthy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const (
	// guaranteedOutage is the longest outage that ends nothing, with the default lease and 1 s of
	// grace.
	guaranteedOutage = time.Second
	slowCallTime     = 20 * time.Second
)

// causeOutages disconnects all replicas, or a single one, at the worst moment for each in turn.
func (c *healthyCell) causeOutages() {
	metCheckpoint := func(r *serviceReplica) bool { return r.offlineCheckpoints.Load() > 0 }
	for round := 0; round < 2*len(c.replicas) || !slices.ContainsFunc(c.replicas, metCheckpoint); round++ {
		if round == 30 {
			c.t.Fatal("no checkpoint was due during an outage")
		}
		target := c.replicas[round%len(c.replicas)]
		affected := c.replicas
		if round%2 == 1 {
			affected = []*serviceReplica{target}
		}

		c.awaitRenewalDue(target)
		c.expectReconnects(affected, func() {
			for _, r := range affected {
				r.path.Sever()
			}
			time.Sleep(c.site.outageLength())
			for _, r := range affected {
				r.path.Heal()
			}
		})
	}
}

// outlastLeases disconnects all replicas for two leases. Each has several connections, which return
// at different moments.
func (c *healthyCell) outlastLeases() {
	length := 2 * c.replicas[0].node.Lease()
	for range 2 {
		terms := c.outbox.terms.Load()
		c.monitor.excuseAll(length)
		c.expectReconnects(c.replicas, func() {
			for _, r := range c.replicas {
				r.path.Sever()
			}
			time.Sleep(length)
			for _, r := range c.replicas {
				r.path.Heal()
			}
		})

		c.monitor.awaitStepsAfter(time.Now())
		if c.outbox.terms.Load() == terms {
			c.t.Error("the relay's term has outlasted the outage")
		}
	}
}

// awaitRenewalDue returns just before r learns of a renewal, when the least of its lease is left.
func (c *healthyCell) awaitRenewalDue(r *serviceReplica) {
	awaitRenewal := func() time.Time {
		left := r.node.LeaseLeft()
		natstest.Eventually(c.t, "a renewal", func() bool {
			before := left
			left = r.node.LeaseLeft()
			return left > before
		})
		return time.Now()
	}

	// The renewals that follow a reconnect are out of step.
	time.Sleep(2 * time.Second)
	first := awaitRenewal()
	interval := awaitRenewal().Sub(first)
	time.Sleep(interval - 30*time.Millisecond)
}

// expectReconnects calls fault, and fails the test unless that makes the replicas reconnect.
func (c *healthyCell) expectReconnects(replicas []*serviceReplica, fault func()) {
	before := map[*serviceReplica]uint64{}
	for _, r := range replicas {
		before[r] = r.conn().Stats().Reconnects
	}
	fault()
	for _, r := range replicas {
		natstest.Eventually(c.t, fmt.Sprint(r.node.PID(), " to reconnect"), func() bool {
			return r.conn().Stats().Reconnects > before[r] && r.conn().IsConnected()
		})
	}
}

// restartServers restarts each server of a cluster, or a single server three times.
func (c *healthyCell) restartServers() {
	c.expectReconnects(c.replicas, func() {
		for i, r := range c.replicas {
			c.awaitRenewalDue(r)
			c.site.restartServer(i)
		}
	})
}

// deploy replaces the replicas one by one. Each new one must take over its share.
func (c *healthyCell) deploy() {
	const stepPause = 2 * time.Second // otherwise the delays of a key's successive moves add up
	for _, old := range slices.Clone(c.replicas) {
		c.startReplica(old.node.PID() + "-new")
		c.awaitBalance()
		time.Sleep(stepPause)

		c.stopReplica(old)
		c.awaitBalance()
		time.Sleep(stepPause)
	}
}

// failUnits makes every call for one partition and for one customer fail, for half a minute.
func (c *healthyCell) failUnits() {
	const length = 30 * time.Second
	failures := map[workUnit]*atomic.Int32{partitionUnit(7): {}, customerUnit("3"): {}}
	for unit := range failures {
		c.monitor.excuse(unit, length+nodetest.WaitTimeout) // its backoff outlasts the fault
	}

	c.faults.failures.Store(&failures)
	time.Sleep(length)
	c.faults.failures.Store(nil)

	for unit, count := range failures {
		if got := count.Load(); got < 3 {
			c.t.Errorf("%s failed %d times, want at least 3", unit, got)
		}
	}
}

// slowDownUnits makes one call of the poller and one of the consumer slow while their replica gives
// up other work too: first to a new replica, and then because it shuts down.
func (c *healthyCell) slowDownUnits() {
	for _, moveWork := range []func(slow *serviceReplica){
		func(*serviceReplica) { c.startReplica("extra") },
		c.stopReplica,
	} {
		slow := natstest.Await(c.t, "a slow handler", c.faults.slowHandler.arm())
		finishing := c.faults.slowFinish.arm()
		moveWork(slow)
		natstest.Await(c.t, "a poller that finishes slowly", finishing)
		c.awaitBalance()
	}
}

// crashRepeatedly lets an additional replica crash whenever it has got work, often enough to be put
// on probation.
func (c *healthyCell) crashRepeatedly() {
	for range 4 {
		r := c.startReplica("unstable")
		c.awaitBalance()
		// The monitor learns which customers the replica has from their first steps after the move.
		time.Sleep(3 * stepInterval)
		c.monitor.awaitStepsAfter(time.Now())
		c.crashReplica(r)
		c.awaitBalance()
		c.monitor.awaitStepsAfter(time.Now()) // so that the delay of the next move is not added to this one
	}
}

// writeBurst starts the largest strict group, whose tasks all store a checkpoint at once.
func (c *healthyCell) writeBurst() {
	cfg := balance.Config{Group: "import", Partitions: balance.MaxStrict, Mode: balance.StrictIndex}
	var running, stored atomic.Int32
	begin := make(chan struct{})
	storeCheckpoint := func(ctx context.Context, task *balance.Task) error {
		running.Add(1)
		defer running.Add(-1)
		select {
		case <-begin:
		case <-ctx.Done():
			return nil
		}

		if err := task.Put(fabric.Held(ctx), fmt.Sprint("cursor-", task.Index()), []byte("1")); err != nil {
			return err
		}
		stored.Add(1)
		<-ctx.Done()
		return nil
	}

	for _, r := range c.replicas {
		r.run("import", func(ctx context.Context) error { return balance.Run(ctx, r.node, cfg, storeCheckpoint) })
	}
	natstest.Eventually(c.t, "all tasks to start", func() bool { return running.Load() == balance.MaxStrict })
	close(begin)
	natstest.Eventually(c.t, "all checkpoints", func() bool { return stored.Load() >= balance.MaxStrict })
}

// sendLargeMessages has each replica send the next one more than the slowest supported network
// carries in a lease.
func (c *healthyCell) sendLargeMessages() {
	const count, size, rate = 3, 4_000_000, 2_000_000
	var received atomic.Int64
	for _, r := range c.replicas {
		r.path.Rate(rate)
		r.run("receiver", func(ctx context.Context) error {
			return r.node.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
				received.Add(int64(len(m.Data)))
				return nil, nil
			})
		})
	}

	began := time.Now()
	ctx := natstest.Within(c.t, nodetest.WaitTimeout)
	data := make([]byte, size)
	n := len(c.replicas)
	natstest.Check(c.t, nodetest.RunConcurrently(n*count, func(i int) error {
		to := c.replicas[(i+1)%n].node.PID()
		return c.replicas[i%n].node.SendMsg(ctx, &fabric.Message{To: to, Mode: fabric.Reliable, Data: data})
	}))
	natstest.Eventually(c.t, "all messages", func() bool { return received.Load() == int64(n*count*size) })
	if took := time.Since(began); took < fabric.DefaultLease {
		c.t.Errorf("the burst took %v, want it to fill the network for a lease", took)
	}
}

// raiseRoundTrip makes the server more distant for a while, as a failover to another site does. It
// stays idle, so a group that stores many checkpoints must keep its pace.
func (c *healthyCell) raiseRoundTrip() {
	const (
		rise       = 250 * time.Millisecond
		partitions = 96
		adaptation = 10 * time.Second // the throttle's limit may oscillate for this long after a change
		measured   = 4                // steps of each task
	)
	cfg := balance.Config{Group: "sensors", Partitions: partitions, Mode: balance.StrictIndex}
	var running, stored atomic.Int32
	storeCheckpoints := func(ctx context.Context, task *balance.Task) error {
		running.Add(1)
		defer running.Add(-1)
		_ = pause.For(ctx, time.Duration(task.Index())*stepInterval/partitions) // spreads the checkpoints
		for ctx.Err() == nil {
			next := time.Now().Add(stepInterval)
			if err := task.Put(fabric.Held(ctx), fmt.Sprint("cursor-", task.Index()), []byte("1")); err != nil {
				return err
			}
			stored.Add(1)
			_ = pause.For(ctx, time.Until(next))
		}
		return nil
	}
	for _, r := range c.replicas {
		r.run("sensors", func(ctx context.Context) error { return balance.Run(ctx, r.node, cfg, storeCheckpoints) })
	}
	natstest.Eventually(c.t, "all tasks to start", func() bool { return running.Load() == partitions })

	for _, roundTrip := range []time.Duration{c.condition.roundTrip + rise, c.condition.roundTrip} {
		for _, r := range c.replicas {
			r.path.(*natstest.Link).Delay(roundTrip)
		}
		c.checkWriteTakes(roundTrip)
		time.Sleep(adaptation)

		stored.Store(0)
		time.Sleep(measured * stepInterval)
		if got, want := stored.Load(), int32(measured*partitions*9/10); got < want {
			c.t.Errorf("at a round trip of %v, %d checkpoints were stored, want at least %d", roundTrip, got, want)
		}
	}
}

var errBrokenUnit = errors.New("this unit of work is broken")

// unitFaults are the faults that a disturbance injects into the programs' own work.
type unitFaults struct {
	failures    atomic.Pointer[map[workUnit]*atomic.Int32] // the units that fail, and how often they have
	slowFinish  slowCall                                   // of the poller, after it was asked to finish
	slowHandler slowCall                                   // of the consumer
}

func (f *unitFaults) errorOf(unit workUnit) error {
	failures := f.failures.Load()
	if failures == nil || (*failures)[unit] == nil {
		return nil
	}
	(*failures)[unit].Add(1)
	return errBrokenUnit
}

// A slowCall delays one call each time that it is armed.
type slowCall struct {
	began atomic.Pointer[chan *serviceReplica]
}

// arm makes the next call slow. The channel receives that call's replica.
func (s *slowCall) arm() <-chan *serviceReplica {
	began := make(chan *serviceReplica, 1)
	s.began.Store(&began)
	return began
}

func (s *slowCall) delay(ctx context.Context, call workCall) error {
	began := s.began.Swap(nil)
	if began == nil {
		return nil
	}
	call.monitor.excuse(call.unit, slowCallTime)
	*began <- call.replica
	return pause.For(ctx, slowCallTime)
}
