package healthy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	pollerPartitions = 64
	customerCount    = 8

	pollInterval = 10 * time.Second
	jobInterval  = 5 * time.Second
	stepInterval = time.Second // of the leader, the lock and each customer
)

// A serviceReplica stands for a process that runs the first program of each guide. The programs
// keep the settings and the error handling of the guides, so do not add retries to them.
type serviceReplica struct {
	node    *fabric.Node
	path    networkPath
	monitor *workMonitor
	faults  *unitFaults
	outbox  *outboxTable

	ctx      context.Context // canceled as by a signal
	cancel   context.CancelFunc
	programs sync.WaitGroup

	crashed            atomic.Bool
	tasks              atomic.Int32 // running calls of the poller
	offlineCheckpoints atomic.Int32 // those that the poller began while disconnected
}

func (c *healthyCell) startReplica(pid fabric.PID) *serviceReplica {
	r := &serviceReplica{monitor: c.monitor, faults: &c.faults, outbox: &c.outbox}
	cfg := nodetest.Config("", pid, nodetest.WithLease(c.lease))
	cfg.Logger = slog.New(slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	r.path = c.site.newPath(&cfg)
	r.node = natstest.Must(fabric.Join(natstest.Within(c.t, nodetest.WaitTimeout), cfg))(c.t)
	r.ctx, r.cancel = context.WithCancel(c.t.Context())
	c.replicas = append(c.replicas, r)

	r.run("leader", r.lead)
	r.run("relay", r.relayOutbox)
	r.run("lock holder", r.shipOrders)
	r.run("poller", r.pollTenants)
	r.run("consumer", r.billOrders)
	r.run("job", r.backUp)
	return r
}

// stopReplica shuts r down as a signal does, and waits for that.
func (c *healthyCell) stopReplica(r *serviceReplica) {
	c.removeReplica(r)
	r.shutDown()
}

// crashReplica makes r disappear for the others. Its goroutines end in the background.
func (c *healthyCell) crashReplica(r *serviceReplica) {
	c.removeReplica(r)
	r.crashed.Store(true)
	r.path.Sever()
	c.monitor.allowFailover(r)

	var shutdown sync.WaitGroup
	shutdown.Go(r.shutDown)
	c.t.Cleanup(shutdown.Wait)
}

func (c *healthyCell) removeReplica(r *serviceReplica) {
	c.replicas = slices.DeleteFunc(c.replicas, func(other *serviceReplica) bool { return other == r })
}

func (r *serviceReplica) shutDown() {
	r.cancel()
	r.programs.Wait()
	_ = r.node.Leave(r.ctx) // the guides defer this call
}

func (r *serviceReplica) conn() *nats.Conn { return inside.Host(r.node).Control }

// run starts a program, which must not return before the replica is stopped.
func (r *serviceReplica) run(name string, program func(context.Context) error) {
	r.programs.Go(func() {
		err := program(r.ctx)
		if r.ctx.Err() == nil && !r.crashed.Load() {
			r.monitor.failf("the %s of %s returned %v", name, r.node.PID(), err)
		}
	})
}

// lead is the leader of docs/election.md, with its cursor.
func (r *serviceReplica) lead(ctx context.Context) error {
	e, err := election.New(r.node, election.Config{Name: "billing", Grace: time.Second, Service: true, Restart: true})
	if err != nil {
		return err
	}
	return e.Lead(ctx, func(ctx context.Context, term *election.Term) (err error) {
		call := r.monitor.begin(r, leaderUnit)
		defer func() { call.end(ctx, err) }()

		cursor, err := term.Get(ctx, "cursor")
		held := fabric.Held(ctx)
		for err == nil && ctx.Err() == nil {
			call.progress(stepInterval)
			if err = pause.For(held, stepInterval); err == nil {
				cursor = append(cursor, '.')
				err = term.Put(held, "cursor", cursor)
			}
		}
		return err
	})
}

// An outboxTable stands for a table of the service's database. It always has another row, and its
// rows are numbered from 1.
type outboxTable struct {
	terms  atomic.Int32 // of the relay
	sent   atomic.Int64 // the last row that the relay has published
	billed atomic.Int64 // the highest row that the consumer has handled
}

// relayedSubject is that of the outbox's rows. They are further orders of the first customer.
const relayedSubject = "orders.0.relayed"

// relayOutbox is the leader of docs/fencing.md, which publishes to the stream of the consumer.
func (r *serviceReplica) relayOutbox(ctx context.Context) error {
	js, err := r.node.JetStream(ctx)
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	e, err := election.New(r.node, election.Config{Name: "relay", Restart: true})
	if err != nil {
		return err
	}
	return e.Lead(ctx, func(ctx context.Context, term *election.Term) (err error) {
		call := r.monitor.begin(r, relayUnit)
		defer func() { call.end(ctx, err) }()
		r.outbox.terms.Add(1)

		p, err := election.FenceStream(ctx, js, term, "ORDERS", "orders.fence")
		for err == nil {
			row := r.outbox.sent.Load() + 1
			if _, err = p.Publish(ctx, relayedSubject, fmt.Append(nil, row)); err == nil {
				r.outbox.sent.Store(row)
				call.progress(stepInterval)
				err = pause.For(ctx, stepInterval)
			}
		}
		return err
	})
}

// billRow fails the test if a row of the outbox overtakes another. A row may arrive again.
func (r *serviceReplica) billRow(data []byte) {
	row, err := strconv.ParseInt(string(data), 10, 64)
	if billed := r.outbox.billed.Load(); err != nil || row > billed+1 {
		r.monitor.failf("%s got the row %q after row %d", r.node.PID(), data, billed)
	}
	r.outbox.billed.CompareAndSwap(row-1, row)
}

// shipOrders repeats the example of docs/locks.md, so the replicas hold the lock in turn. Each call
// stands for a request, so a lost lock fails only that one. The monitor judges the loss.
func (r *serviceReplica) shipOrders(ctx context.Context) error {
	locks, err := lock.New(r.node, lock.Config{})
	for err == nil || errors.Is(err, lock.ErrLost) {
		err = locks.Do(ctx, "order/4711", func(ctx context.Context, _ *lock.Lock) (err error) {
			call := r.monitor.begin(r, lockUnit)
			defer func() { call.end(ctx, err) }()

			call.progress(stepInterval)
			return pause.For(ctx, stepInterval)
		})
	}
	return err
}

// pollTenants is the poller of docs/balancing.md, with a checkpoint after each poll.
func (r *serviceReplica) pollTenants(ctx context.Context) error {
	cfg := balance.Config{Group: "tenants", Partitions: pollerPartitions, Mode: balance.StrictIndex, Restart: true}
	return balance.Run(ctx, r.node, cfg, func(ctx context.Context, task *balance.Task) (err error) {
		unit := partitionUnit(task.Index())
		call := r.monitor.begin(r, unit)
		defer func() { call.end(ctx, err) }()
		r.tasks.Add(1)
		defer r.tasks.Add(-1)

		held := fabric.Held(ctx)
		key := fmt.Sprint("cursor-", task.Index())
		cursor, err := task.Get(held, key)
		if err != nil {
			return err
		}

		pollTime := time.Duration(task.Index()) * 10 * time.Millisecond // spreads the checkpoints
		for ctx.Err() == nil {
			if err := errors.Join(pause.For(held, pollTime), r.faults.errorOf(unit)); err != nil {
				return err
			}
			if !r.conn().IsConnected() {
				r.offlineCheckpoints.Add(1)
			}
			cursor = append(cursor, '.')
			if err := task.Put(held, key, cursor); err != nil {
				return err
			}
			call.progress(pollInterval + pollTime)
			_ = pause.For(ctx, pollInterval)
		}
		return r.faults.slowFinish.delay(held, call)
	})
}

// billOrders is the consumer of docs/streams.md.
func (r *serviceReplica) billOrders(ctx context.Context) error {
	c, err := consume.Join(ctx, r.node, consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2})
	if err != nil {
		return err
	}
	return c.Handle(ctx, func(ctx context.Context, m *consume.Message) (err error) {
		switch m.Subject {
		case "orders.fence":
			r.monitor.failf("the consumer of %s got the record of the relay's fence", r.node.PID())
			return nil
		case relayedSubject:
			r.billRow(m.Data)
			return nil
		}

		unit := customerUnit(m.Key)
		call := r.monitor.begin(r, unit)
		defer func() { call.end(ctx, err) }()

		if err := r.faults.errorOf(unit); err != nil {
			return err
		}
		call.progress(stepInterval)
		if err := r.faults.slowHandler.delay(fabric.Held(ctx), call); err != nil {
			return err
		}
		return pause.For(fabric.Held(ctx), stepInterval/4)
	})
}

// backUp is the job of docs/jobs.md, in the form for a program that keeps running.
func (r *serviceReplica) backUp(ctx context.Context) error {
	e, err := election.New(r.node, election.Config{Name: "backup"})
	if err != nil {
		return err
	}
	dump := func(ctx context.Context) (string, error) { return "dump.sql", pause.For(ctx, time.Second) }
	return e.Each(ctx, election.Every(jobInterval), func(ctx context.Context, term *election.Term, _ time.Time) (err error) {
		call := r.monitor.begin(r, jobUnit)
		defer func() { call.end(ctx, err) }()

		call.progress(jobInterval)
		if _, err := election.Step(ctx, term, "dump", dump); err != nil {
			return err
		}
		return pause.For(ctx, time.Second)
	})
}
