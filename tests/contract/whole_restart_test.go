package contract

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

// A deployment is one release of a user's program.
type deployment struct {
	guest       bool
	reservesPID bool          // its share waits for the same PID
	units       int           // how many indices, partitions or slots must have a holder
	gap         time.Duration // between two short-lived processes; 2 s by default

	// run works until ctx ends. It reports a number for each unit that it takes over, which rises
	// if the work continues where the previous holder stopped.
	run func(ctx context.Context, node *fabric.Node, report progressReport) error
	// prepare, if set, is the operator's step before this release starts.
	prepare func(ctx context.Context, node *fabric.Node) error
}

// groupMemberGap spreads a group's members over several minutes, because the record of a member
// that has left stays for one.
const groupMemberGap = 20 * time.Second

type progressReport func(unit int, progress uint64)

// No cleanup or recovery may depend on a member that keeps running.
func TestWorkNeedsNoLongLivedMember(t *testing.T) {
	natstest.Gate(t)
	type (
		group    = balance.Config
		consumer = consume.Config
	)
	// These are the changes that docs/reference/stored-settings.md allows after a stop.
	groupChanges := func(rejoin time.Duration) map[string]deployment {
		changes := map[string]deployment{}
		for name, cfg := range map[string]group{
			"Mode":            {Partitions: 4, Mode: balance.StrictEpoch},
			"Layout":          {Workers: 2, Layout: balance.Sticky, SharedKeys: true},
			"no partitions":   {Workers: 2, SharedKeys: true},
			"PerZone":         {Partitions: 4, PerZone: true, Zone: "z", SharedKeys: true},
			"more partitions": {Partitions: 8},
			"FixedPartitions": {Partitions: 3, FixedPartitions: true},
			"own settings":    {Partitions: 4, Workers: 2, Weight: 3, Zone: "z"},
		} {
			cfg.Rejoin = rejoin
			changes[name] = groupDeployment(cfg)
		}
		return changes
	}

	for _, row := range []struct {
		name    string
		first   deployment
		changes map[string]deployment
	}{
		{name: "election with a long value", first: leaderDeployment()},
		{name: "job", first: crontabDeployment(time.Second, election.Config{}), changes: map[string]deployment{
			"period":   crontabDeployment(2*time.Second, election.Config{}),
			"Attempts": crontabDeployment(time.Second, election.Config{Attempts: 3}),
		}},
		{name: "scheduled job", first: scheduleDeployment(time.Second, election.Config{}), changes: map[string]deployment{
			"schedule": scheduleDeployment(3*time.Second, election.Config{}),
			"Overlap":  scheduleDeployment(time.Second, election.Config{Overlap: election.OverlapSkip}),
		}},
		{name: "lock", first: lockDeployment(1), changes: map[string]deployment{"Limit": lockDeployment(2)}},
		{name: "balance group", first: groupDeployment(group{Partitions: 4, FixedPartitions: true}), changes: groupChanges(0)},
		{name: "balance group with Rejoin", first: groupDeployment(group{Partitions: 4, Rejoin: time.Hour}), changes: groupChanges(time.Hour)},
		{name: "consumer group", first: consumerDeployment(consumer{}), changes: map[string]deployment{
			"own settings": consumerDeployment(consumer{Workers: 2, Attempts: 3, SaveEvery: 2 * time.Second, DeadLetter: "DEAD"}),
			"Output":       consumerDeployment(consumer{Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"}}),
			"Subjects":     afterDeletion(consumerDeployment(consumer{Subjects: []string{"orders.0.>"}})),
			"KeyToken":     afterDeletion(consumerDeployment(consumer{KeyToken: 3})),
			"partitioning": afterDeletion(consumerDeployment(consumer{KeyToken: 3, PartitionToken: 2, Partitions: 4})),
		}},
	} {
		natstest.RunBubble(t, row.name+"/short-lived", func(t *testing.T, s *natstest.Server) {
			newRestartedFleet(t, s).runShortLived(row.first)
		})
		natstest.RunBubble(t, row.name+"/killed", func(t *testing.T, s *natstest.Server) {
			newRestartedFleet(t, s).killAndDeploy(row.first, row.first)
		})
		for change, next := range row.changes {
			natstest.RunBubble(t, row.name+"/killed and changed/"+change, func(t *testing.T, s *natstest.Server) {
				newRestartedFleet(t, s).killAndDeploy(row.first, next)
			})
		}
	}
}

// A checkpointStore is a term or a task.
type checkpointStore interface {
	Get(ctx context.Context, key string) ([]byte, error)
	Put(ctx context.Context, key string, value []byte) error
}

// The sizes of a checkpoint that fits into one record, and of one that needs pages.
const shortCheckpoint, longCheckpoint = 8, 10_000

// advanceCheckpoint increments the unit's stored counter, reports it, and waits until ctx ends.
func advanceCheckpoint(ctx context.Context, store checkpointStore, unit, size int, report progressReport) error {
	key := fmt.Sprint("count-", unit)
	stored, err := store.Get(ctx, key)
	if err != nil {
		return err
	}

	value := make([]byte, size)
	copy(value, stored)
	count := binary.BigEndian.Uint64(value) + 1
	binary.BigEndian.PutUint64(value, count)
	if err := store.Put(ctx, key, value); err != nil {
		return err
	}

	report(unit, count)
	<-ctx.Done()
	return nil
}

func leaderDeployment() deployment {
	return deployment{units: 1, run: func(ctx context.Context, node *fabric.Node, report progressReport) error {
		return nodetest.BillingElection(node).Lead(ctx, func(ctx context.Context, term *election.Term) error {
			return advanceCheckpoint(ctx, term, 0, longCheckpoint, report)
		})
	}}
}

func crontabDeployment(period time.Duration, cfg election.Config) deployment {
	cfg.Name = "backup"
	return deployment{guest: true, units: 1, run: func(ctx context.Context, node *fabric.Node, report progressReport) error {
		_, err := must(election.New(node, cfg)).Once(ctx, period, func(ctx context.Context, term *election.Term) error {
			return advanceCheckpoint(ctx, term, 0, longCheckpoint, report)
		})
		if errors.Is(err, election.ErrPeriodOver) { // the other host runs the job
			return nil
		}
		return err
	}}
}

func scheduleDeployment(interval time.Duration, cfg election.Config) deployment {
	cfg.Name = "backup"
	return deployment{guest: true, units: 1, run: func(ctx context.Context, node *fabric.Node, report progressReport) error {
		return must(election.New(node, cfg)).Each(ctx, election.Every(interval), func(ctx context.Context, term *election.Term, _ time.Time) error {
			return advanceCheckpoint(ctx, term, 0, shortCheckpoint, report)
		})
	}}
}

func lockDeployment(limit int) deployment {
	return deployment{guest: true, units: limit, run: func(ctx context.Context, node *fabric.Node, report progressReport) error {
		return must(lock.New(node, lock.Config{Limit: limit})).Do(ctx, "order-7", func(ctx context.Context, held *lock.Lock) error {
			report(held.Slot(), held.Token())
			<-ctx.Done()
			return nil
		})
	}}
}

func groupDeployment(cfg balance.Config) deployment {
	cfg.Group = "crawl"
	cfg.Mode = cmp.Or(cfg.Mode, balance.StrictIndex) // only strict groups store values
	units := cmp.Or(cfg.Partitions, 2*cfg.Workers)
	return deployment{units: units, reservesPID: cfg.Rejoin > 0, gap: groupMemberGap, run: func(ctx context.Context, node *fabric.Node, report progressReport) error {
		return balance.Run(ctx, node, cfg, func(ctx context.Context, task *balance.Task) error {
			return advanceCheckpoint(ctx, task, task.Index(), shortCheckpoint, report)
		})
	}}
}

func consumerDeployment(cfg consume.Config) deployment {
	cfg.Stream = "ORDERS"
	cfg.Group = "bills"
	return deployment{units: 1, gap: groupMemberGap, run: func(ctx context.Context, node *fabric.Node, report progressReport) error {
		c, err := consume.Join(ctx, node, cfg)
		if err != nil {
			return err
		}
		return c.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			report(0, m.Sequence)
			return nil
		})
	}}
}

// afterDeletion recreates the consumer group of d.
func afterDeletion(d deployment) deployment {
	d.prepare = func(ctx context.Context, node *fabric.Node) error {
		return consume.DeleteGroup(ctx, node, consume.Config{Group: "bills"})
	}
	return d
}

// A restartedFleet starts and ends all processes of a fabric together.
type restartedFleet struct {
	t      *testing.T
	server *natstest.Server
	js     jetstream.JetStream

	mu       sync.Mutex     // guards progress
	progress map[int]uint64 // the highest report for each unit
}

func newRestartedFleet(t *testing.T, s *natstest.Server) *restartedFleet {
	js := natstest.JetStream(t, s.Connect())
	nodetest.MakeStreams(t, js, 1)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "DEAD", Subjects: []string{"dead.>"}})
	return &restartedFleet{t: t, server: s, js: js, progress: map[int]uint64{}}
}

func (f *restartedFleet) report(unit int, progress uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.progress[unit] = max(f.progress[unit], progress)
}

func (f *restartedFleet) currentProgress() map[int]uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.progress)
}

// deploy starts processes behind link, and returns when each unit of their work has advanced.
func (f *restartedFleet) deploy(d deployment, link *natstest.Link, pids ...fabric.PID) (stop func()) {
	f.t.Helper()
	before := f.currentProgress()
	natstest.Must(f.js.Publish(f.t.Context(), "orders.0.alice", nil))(f.t)

	ctx, cancel := context.WithCancel(f.t.Context())
	var processes sync.WaitGroup
	stop = func() {
		cancel()
		processes.Wait()
	}
	f.t.Cleanup(stop)
	for _, pid := range pids {
		processes.Go(func() { f.runProcess(ctx, d, nodetest.Config("", pid, nodetest.WithLink(link))) })
	}

	// The guarantee "Work resumes after a fault" allows eight leases.
	for began := time.Now(); time.Since(began) < 8*fabric.DefaultLease; time.Sleep(100 * time.Millisecond) {
		advanced := 0
		for unit, progress := range f.currentProgress() {
			if progress > before[unit] {
				advanced++
			}
		}
		if advanced == d.units {
			return stop
		}
	}
	f.t.Fatalf("%v took the progress from %v to %v, want %d units to advance", pids, before, f.currentProgress(), d.units)
	return nil
}

func (f *restartedFleet) runProcess(ctx context.Context, d deployment, cfg fabric.Config) {
	cfg.Guest = d.guest
	node, err := fabric.Join(ctx, cfg)
	if err == nil {
		defer nodetest.Leave(f.t, node)
		err = d.run(ctx, node, f.report)
	}
	if err != nil && ctx.Err() == nil {
		f.t.Errorf("%s failed: %v", cfg.PID, err)
	}
}

// runShortLived runs one process after the other, each under a new PID as the pods of a CronJob.
func (f *restartedFleet) runShortLived(d deployment) {
	rounds := 100
	if natstest.Quick() {
		rounds = 16
	}
	link := f.server.Link()
	var halfway int
	for round := 1; round <= rounds; round++ {
		pid := fabric.PID(fmt.Sprintf("nightly-report-%08d-x2k4a", round))
		if d.reservesPID {
			pid = "a"
		}
		stop := f.deploy(d, link, pid)
		stop()
		time.Sleep(cmp.Or(d.gap, 2*time.Second))
		if round == rounds/2 {
			halfway = len(f.permanentRecords())
		}
	}

	// The lists of recent runs and departures can gain a page or two until they are full.
	if got, want := f.permanentRecords(), halfway+4; len(got) > want {
		f.t.Errorf("the bucket has %d records without a TTL, want at most %d: %v", len(got), want, got)
	}
}

// permanentRecords returns the subjects of the bucket's records that never expire.
func (f *restartedFleet) permanentRecords() (subjects []string) {
	ctx := f.t.Context()
	bucket := natstest.Must(f.js.Stream(ctx, "KV_fab_t_production"))(f.t)
	for subject := range natstest.Must(bucket.Info(ctx, jetstream.WithSubjectFilter(">")))(f.t).State.Subjects {
		record, err := bucket.GetLastMsgForSubject(ctx, subject)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			continue // it has just expired
		}
		natstest.Check(f.t, err)
		if ttl := record.Header.Get(jetstream.MsgTTLHeader); ttl == "" || ttl == "never" {
			subjects = append(subjects, subject)
		}
	}
	return subjects
}

// killAndDeploy kills all processes of first while they work, and starts next. One process returns
// under its PID, as in a StatefulSet, and the other under a new one unless its PID is reserved.
func (f *restartedFleet) killAndDeploy(first, next deployment) {
	link := f.server.Link()
	stop := f.deploy(first, link, "a", "b")
	time.Sleep(3 * time.Second) // until both take part
	link.Sever()
	stop()

	link = f.server.Link()
	if next.prepare != nil {
		operator := nodetest.Join(f.t, "", "operator", nodetest.WithLink(link), func(c *fabric.Config) { c.Guest = true })
		natstest.Check(f.t, next.prepare(natstest.Within(f.t, nodetest.WaitTimeout), operator))
		nodetest.Leave(f.t, operator)
	}
	if first.reservesPID {
		f.deploy(next, link, "a", "b")
	} else {
		f.deploy(next, link, "a", "c")
	}
}
