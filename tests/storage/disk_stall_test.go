package storage

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
	"github.com/natsfabric/natsfabric/lock"
)

// These put a fabric at the documented limit: members times sync time is a tenth of the lease.
const (
	stallMembers  = 10
	stallSyncTime = fabric.DefaultLease / 10 / stallMembers
)

// stallWorkInterval is how often each job is due, and each member sends a message.
const stallWorkInterval = 10 * time.Second

// A stallWork is one kind of work, which every member runs.
type stallWork struct {
	name  string
	units int // how many must be running, or be done once in each stallWorkInterval
	run   func(f *stallFabric, node *fabric.Node, i int) error
}

var stallWorks = []stallWork{
	{"elections", stallMembers, (*stallFabric).lead},
	{"supervised leaders", stallMembers, (*stallFabric).supervise},
	{"strict shares", stallMembers, (*stallFabric).holdShare},
	{"strict partitions", 4 * stallMembers, (*stallFabric).holdPartitions},
	{"lock waiters", stallMembers / 2, (*stallFabric).holdLock},
	{"jobs", stallMembers, (*stallFabric).runJob},
	{"consumers", stallMembers, (*stallFabric).consume},
	{"mail", stallMembers, (*stallFabric).exchangeMail},
}

// Eight leases after a stall of a single server's disk, all leases and all work are back, and stay.
func TestWorkReturnsAfterADiskStall(t *testing.T) {
	natstest.Gate(t)
	rows := map[string][]stallWork{"all": stallWorks}
	for _, work := range stallWorks {
		rows[work.name] = []stallWork{work}
	}
	for name, works := range rows {
		for _, stall := range []time.Duration{2 * time.Second, 6 * time.Second, 30 * time.Second} {
			t.Run(fmt.Sprint(name, "/", stall), func(t *testing.T) {
				if name != "all" || stall != 30*time.Second {
					natstest.Slow(t)
				}
				natstest.Bubble(t, func(t *testing.T, s *natstest.Server) { checkDiskStall(t, s, works, stall) })
			})
		}
	}
}

func checkDiskStall(t *testing.T, s *natstest.Server, works []stallWork, stall time.Duration) {
	f := newStallFabric(t, s)
	units := 0
	for _, work := range works {
		f.start(work)
		units += work.units
	}
	time.Sleep(stallWorkInterval)

	bucket := s.SlowDisk(natstest.BucketWrites, stallSyncTime)
	mail := s.SlowDisk("fab.c.production."+wire.ClassMail+">", stallSyncTime)
	time.Sleep(fabric.DefaultLease)
	bucket.Stall(stall)
	mail.Stall(stall)
	time.Sleep(stall + 8*fabric.DefaultLease)

	losses := f.leaseLosses()
	if stall > fabric.DefaultLease && losses < stallMembers {
		t.Errorf("the stall has ended %d leases, want all %d", losses, stallMembers)
	}
	if got := f.countSteadyUnits(stallWorkInterval + fabric.DefaultLease); got != units {
		t.Errorf("%d units of work are back, want %d", got, units)
	}
	if got := f.leaseLosses() - losses; got != 0 {
		t.Errorf("%d more leases have expired, want none", got)
	}
	for _, node := range f.nodes {
		if node.LeaseLeft() <= 0 {
			t.Errorf("%s has no lease", node.PID())
		}
	}
}

// A stallFabric is stallMembers nodes, and the state of their work.
type stallFabric struct {
	t     *testing.T
	ctx   context.Context // of the work
	js    jetstream.JetStream
	nodes []*fabric.Node
	work  sync.WaitGroup

	mu           sync.Mutex                    // guards the fields below
	runningSince map[context.Context]time.Time // of lasting work
	lastDone     map[string]time.Time          // of repeated work, by its name
}

func newStallFabric(t *testing.T, s *natstest.Server) *stallFabric {
	f := &stallFabric{
		t: t, ctx: t.Context(), js: natstest.JetStream(t, s.Connect()),
		runningSince: map[context.Context]time.Time{}, lastDone: map[string]time.Time{},
	}
	natstest.CreateStream(t, f.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
	for i := range stallMembers {
		cfg := fabric.Config{
			Cluster: "c", PID: fabric.PID(fmt.Sprint("n", i)), NATS: s.Link().Options(), Mailbox: fabric.Mailbox{On: true},
		}
		node := natstest.Must(fabric.Join(f.ctx, cfg))(t)
		t.Cleanup(func() { node.Leave(natstest.Within(t, time.Minute)) })
		f.nodes = append(f.nodes, node)
		time.Sleep(180 * time.Millisecond) // spreads the renewals
	}
	t.Cleanup(f.work.Wait)
	return f
}

// start runs work on every node, and again whenever it has returned.
func (f *stallFabric) start(work stallWork) {
	for i, node := range f.nodes {
		f.work.Go(func() {
			for pause.For(f.ctx, 100*time.Millisecond) == nil {
				_ = work.run(f, node, i)
			}
		})
	}
}

func (f *stallFabric) leaseLosses() (n int) {
	for _, node := range f.nodes {
		n += int(inside.Host(node).Session.Losses())
	}
	return n
}

// countSteadyUnits waits for d, and counts the work that has run all that time, or was done in it.
func (f *stallFabric) countSteadyUnits(d time.Duration) (n int) {
	began := time.Now()
	time.Sleep(d)

	f.mu.Lock()
	defer f.mu.Unlock()
	for ctx, since := range f.runningSince {
		if ctx.Err() == nil && !since.After(began) {
			n++
		}
	}
	for _, at := range f.lastDone {
		if at.After(began) {
			n++
		}
	}
	return n
}

func (f *stallFabric) runUntilCanceled(ctx context.Context) error {
	f.mu.Lock()
	f.runningSince[ctx] = time.Now()
	f.mu.Unlock()
	<-ctx.Done()
	return nil
}

func (f *stallFabric) noteDone(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastDone[name] = time.Now()
	return nil
}

func (f *stallFabric) lead(node *fabric.Node, i int) error {
	return f.leadWith(node, election.Config{Name: fmt.Sprint("leader", i)})
}

func (f *stallFabric) supervise(node *fabric.Node, i int) error {
	return f.leadWith(node, election.Config{Name: fmt.Sprint("supervised", i), Restart: true})
}

func (f *stallFabric) leadWith(node *fabric.Node, cfg election.Config) error {
	e := natstest.Must(election.New(node, cfg))(f.t)
	return e.Lead(f.ctx, func(ctx context.Context, _ *election.Term) error { return f.runUntilCanceled(ctx) })
}

func (f *stallFabric) holdShare(node *fabric.Node, _ int) error {
	return f.balance(node, balance.Config{Group: "shares", Workers: 1})
}

func (f *stallFabric) holdPartitions(node *fabric.Node, _ int) error {
	return f.balance(node, balance.Config{Group: "partitions", Partitions: 4 * stallMembers})
}

func (f *stallFabric) balance(node *fabric.Node, cfg balance.Config) error {
	cfg.Mode = balance.StrictIndex
	return balance.Run(f.ctx, node, cfg, func(ctx context.Context, _ *balance.Task) error { return f.runUntilCanceled(ctx) })
}

// holdLock has two nodes contend for each name.
func (f *stallFabric) holdLock(node *fabric.Node, i int) error {
	locker := natstest.Must(lock.New(node, lock.Config{}))(f.t)
	return locker.Do(f.ctx, fmt.Sprint(i/2), func(ctx context.Context, _ *lock.Lock) error { return f.runUntilCanceled(ctx) })
}

func (f *stallFabric) runJob(node *fabric.Node, i int) error {
	name := fmt.Sprint("job", i)
	e := natstest.Must(election.New(node, election.Config{Name: name}))(f.t)
	return e.Each(f.ctx, election.Every(stallWorkInterval), func(context.Context, *election.Term, time.Time) error {
		return f.noteDone(name)
	})
}

func (f *stallFabric) consume(node *fabric.Node, i int) error {
	c, err := consume.Join(f.ctx, node, consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2})
	if err != nil {
		return err
	}
	f.work.Go(func() {
		for pause.For(f.ctx, stallWorkInterval) == nil {
			_, _ = f.js.Publish(f.ctx, fmt.Sprint("orders.", i), nil)
		}
	})
	return c.Handle(f.ctx, func(_ context.Context, m *consume.Message) error { return f.noteDone(m.Subject) })
}

// exchangeMail sends to the next node. It has a short timeout, and retries with the same ID.
func (f *stallFabric) exchangeMail(node *fabric.Node, i int) error {
	to := f.nodes[(i+1)%stallMembers].PID()
	f.work.Go(func() {
		for id := uint64(1); pause.For(f.ctx, stallWorkInterval) == nil; id++ {
			_ = pause.Retry(f.ctx, pause.AnyError, func() error {
				ctx, cancel := context.WithTimeout(f.ctx, 2*time.Second)
				defer cancel()
				return node.SendMsg(ctx, &fabric.Message{To: to, Mode: fabric.Durable, ID: id})
			})
		}
	})
	return node.Handle(f.ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
		return nil, f.noteDone(fmt.Sprint("mail", i))
	})
}
