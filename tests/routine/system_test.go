package routine

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	// lease is what the manual advises for separate servers.
	lease = 15 * time.Second

	// Replica i runs on host i%3. So host 0 has two, of which one is the fabric's coordinator.
	replicaCount = 4
	partitions   = 12
	workers      = 64
	handlerTime  = 20 * time.Millisecond

	// mailInFlight is low, so that even the table's few messages make a mailbox renew its pulls.
	mailInFlight = 16

	service       = "shop"
	keyGroup      = "carts"
	orderGroup    = "billing"
	orderStream   = "ORDERS"
	invoiceStream = "INVOICES"
	// A caller leads this election and holds this lock throughout, for the others to read.
	steadyName = "steady"
)

type network struct {
	name            string
	clientRoundTrip time.Duration // between a process and its server
	serverDelay     time.Duration // between two servers, in each direction
}

// A system is the servers and processes of one run.
type system struct {
	t       *testing.T
	servers *memcluster.Cluster
	network network
	callers []*caller
	ledger  ledger
	calls   sync.WaitGroup // those in flight, and the goroutines that begin them
	monitor workMonitor

	// Only the test's goroutine uses these.
	timeline    timeline
	steadyTerm  *election.Term
	steadyLock  *lock.Lock
	orders      *balance.Group      // observes the consumer group
	orderOwners *balance.Partitions // just before the fault; nil without one

	// slowdown multiplies the time between calls, for an event that takes long.
	slowdown atomic.Int64
	// wantsLongRun is passed on to the next replica that starts.
	wantsLongRun atomic.Bool

	mu       sync.Mutex // guards replicas
	replicas [replicaCount]*replica
}

// A process has a node, and a plain connection for the controls. Both begin on its host's server.
// nats.go chooses a server for each connection, so the node's further ones go to the other servers.
type process struct {
	host      int
	link      *memcluster.Link
	plainLink *memcluster.Link
	node      *fabric.Node
	plain     *nats.Conn
	lost      atomic.Bool // its host is lost; it keeps running, so that it can show an overlap
}

// A caller makes the calls of the table. It is not deployed.
type caller struct {
	*process
	js       jetstream.JetStream
	keys     *balance.Group
	election *election.Election
	locks    *lock.Locker
}

// A replica handles the calls, and runs the work of the table.
type replica struct {
	*process
	number     int
	keys       *balance.Group
	control    *nats.Subscription
	monitor    *workMonitor
	hasLongRun atomic.Bool // its next run of the job takes longRunTime
	stopping   atomic.Bool
	stopWork   context.CancelFunc
	work       sync.WaitGroup
	handlers   sync.WaitGroup

	// groupServer has the connection of its consumer group, until an event moves that.
	groupServer int
}

func startSystem(t *testing.T, servers *memcluster.Cluster, network network, column column) *system {
	s := &system{t: t, servers: servers, network: network}
	s.slowdown.Store(1)
	servers.Delay(network.serverDelay)

	admin := servers.Connect(0)
	natstest.CreateStream(t, natstest.JetStream(t, admin), jetstream.StreamConfig{
		Name: orderStream, Subjects: []string{"orders.*"}, Replicas: memcluster.Size,
	})
	natstest.CreateStream(t, natstest.JetStream(t, admin), jetstream.StreamConfig{
		Name: invoiceStream, Subjects: []string{"invoices.*"}, Replicas: memcluster.Size,
	})
	admin.Close()

	// The first replica gets all work that only one can have, before the others start.
	s.wantsLongRun.Store(column.failsOver)
	s.startReplica(0)
	for _, row := range []string{leaderRow, streamLeaderRow, jobRow} {
		natstest.Eventually(t, "the first "+row, func() bool { return s.monitor.holds(replicaPID(0), row) })
	}
	for i := 1; i < replicaCount; i++ {
		s.startReplica(i)
	}
	for host := range memcluster.Size {
		s.startCaller(host)
	}
	s.holdSteadyNames()
	s.orders = natstest.Must(balance.Observe(t.Context(), s.callers[thirdHost].node, balance.Config{Group: orderGroup}))(t)

	time.Sleep(3 * time.Second) // until the partitions are divided
	servers.MoveLeaders(0)
	return s
}

// holdSteadyNames makes the last caller take the election and the lock of steadyName, unless it
// still has them.
func (s *system) holdSteadyNames() {
	c, ctx := s.callers[thirdHost], natstest.Within(s.t, recoveryTimeout)
	if s.steadyTerm != nil && s.steadyTerm.Valid() && s.steadyLock.Context().Err() == nil {
		return
	}

	if s.steadyTerm != nil {
		s.steadyTerm.Resign(ctx)
		s.steadyLock.Release(ctx)
	}
	s.steadyTerm = natstest.Must(c.election.Campaign(ctx))(s.t)
	s.steadyLock = natstest.Must(c.locks.Acquire(ctx, steadyName))(s.t)
}

// startProcess joins the fabric. On host 1, processes know only a load balancer's address, and so
// stay disconnected for a moment when their server stops.
func (s *system) startProcess(host int, cfg fabric.Config) *process {
	p := &process{host: host, link: s.servers.RotatingLink(host), plainLink: s.servers.Link(host)}
	p.link.Delay(s.network.clientRoundTrip)
	p.plainLink.Delay(s.network.clientRoundTrip)

	cfg.Cluster = "routine"
	cfg.Lease = lease
	cfg.NATS = p.link.Options()
	cfg.URL = memcluster.URLs
	if host == 1 {
		cfg.URL = memcluster.LoadBalancerURL
	}
	cfg.Logger = slog.New(slog.NewTextHandler(s.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})).With("node", cfg.PID)
	p.node = natstest.Must(fabric.Join(natstest.Within(s.t, time.Minute), cfg))(s.t)
	s.t.Cleanup(func() { p.node.Leave(natstest.Within(s.t, 2*lease)) })

	// The control reconnects as soon as a node does.
	options := append(natstest.FastOptions(), nats.CustomReconnectDelay(plainReconnectDelay))
	p.plain = natstest.Must(nats.Connect(cfg.URL, append(options, p.plainLink.Options()...)...))(s.t)
	s.t.Cleanup(p.plain.Close)
	return p
}

func plainReconnectDelay(attempts int) time.Duration {
	return min(time.Duration(attempts)*4*time.Millisecond, time.Second)
}

func (s *system) startCaller(host int) {
	t := s.t
	c := &caller{process: s.startProcess(host, fabric.Config{
		PID: fabric.PID(fmt.Sprint("caller-", host)), OnUndeliverable: s.ledger.reportUndeliverable,
	})}
	c.js = natstest.JetStream(t, c.plain)
	c.keys = natstest.Must(balance.Observe(t.Context(), c.node, balance.Config{Group: keyGroup}))(t)
	c.election = natstest.Must(election.New(c.node, election.Config{Name: steadyName}))(t)
	c.locks = natstest.Must(lock.New(c.node, lock.Config{}))(t)
	s.callers = append(s.callers, c)
}

func replicaPID(i int) fabric.PID { return fabric.PID(fmt.Sprint("replica-", i)) }

func hostOf(replica int) int { return replica % memcluster.Size }

func (s *system) startReplica(i int) {
	t := s.t
	r := &replica{number: i, monitor: &s.monitor, process: s.startProcess(hostOf(i), fabric.Config{
		PID: replicaPID(i), Mailbox: fabric.Mailbox{On: true, InFlight: mailInFlight},
	})}
	r.hasLongRun.Store(s.wantsLongRun.Swap(false))
	s.startHandlers(r)

	ctx, cancel := context.WithCancel(t.Context())
	r.stopWork = cancel
	for _, row := range workRows {
		if i >= row.replicas {
			continue
		}
		r.work.Go(func() {
			err := row.work(ctx, r, s.monitor.reporter(row.name, r))
			if ctx.Err() == nil && !r.lost.Load() {
				t.Errorf("the %s of %s returned %v", row.name, r.node.PID(), err)
			}
		})
	}
	t.Cleanup(func() {
		r.work.Wait()
		r.node.Leave(natstest.Within(t, 2*lease))
		r.handlers.Wait()
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	s.replicas[i] = r
}

// startHandlers makes r handle every kind of message, until its node leaves.
func (s *system) startHandlers(r *replica) {
	t, ctx := s.t, context.WithoutCancel(s.t.Context())
	handleData := func(data []byte) {
		s.ledger.noteArrival(r.number, data)
		time.Sleep(handlerTime)
	}
	handle := func(_ context.Context, m *fabric.Message) ([]byte, error) {
		handleData(m.Data)
		return nil, nil
	}

	r.handlers.Go(func() { r.node.Handle(ctx, workers, handle) })
	r.handlers.Go(func() { r.node.Serve(ctx, service, workers, handle) })
	r.keys = natstest.Must(balance.Join(ctx, r.node, balance.Config{
		Group: keyGroup, Partitions: partitions, Mode: balance.StrictIndex,
		OnRequest: handle, OnRevoke: func(context.Context, []int) {},
	}))(t)

	orders := natstest.Must(consume.Join(ctx, r.node, consume.Config{
		Stream: orderStream, Group: orderGroup, KeyToken: 2,
	}))(t)
	r.groupServer = r.link.Server()
	r.handlers.Go(func() {
		orders.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			handleData(m.Data)
			return nil
		})
	})

	// The control replies from timers, so that it too handles requests concurrently.
	r.control = natstest.Must(r.plain.QueueSubscribe(service, service, func(m *nats.Msg) {
		s.ledger.noteArrival(r.number, m.Data)
		time.AfterFunc(handlerTime, func() { m.Respond(nil) })
	}))(t)
}

// stopReplica stops replica i as the manual advises: it hands its keys over, waits a second, and
// drains.
func (s *system) stopReplica(i int) {
	r, ctx := s.replica(i), natstest.Within(s.t, 20*time.Second)
	r.stopping.Store(true)
	r.stopWork()
	natstest.Check(s.t, r.keys.Drain(ctx, nil))
	natstest.Check(s.t, r.control.Drain())
	time.Sleep(time.Second)

	natstest.Check(s.t, r.node.Drain(ctx))
	r.plain.Close()
}

func (s *system) replica(i int) *replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replicas[i]
}

// pickReplica returns the number of a replica. Like a program that follows the view, it may choose
// one that is stopping, or that is lost and still listed. Unlike one, it may choose a replica
// between two of its processes, whose mail must wait.
func (s *system) pickReplica(c *caller) int {
	for {
		i := rand.N(replicaCount)
		listed := slices.ContainsFunc(c.node.View().Members, func(m fabric.Member) bool { return m.PID == replicaPID(i) })
		if listed || !s.replica(i).lost.Load() {
			return i
		}
	}
}

// pickSurvivor is pickReplica for mail, which would wait for a lost replica without end.
func (s *system) pickSurvivor() int {
	for {
		if i := rand.N(replicaCount); !s.replica(i).lost.Load() {
			return i
		}
	}
}

func (s *system) pickCaller() *caller {
	for {
		if c := s.callers[rand.N(len(s.callers))]; !c.lost.Load() {
			return c
		}
	}
}
