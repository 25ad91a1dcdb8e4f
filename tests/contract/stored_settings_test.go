package contract

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/lock"
)

// A settingChange starts one process, which stores a setting, and then another one with a different
// value. It returns whether that value is in effect, or why the second process was refused.
type settingChange func(f *settingsFabric) (adopted bool, err error)

// A settingOutcome is what becomes of the second value. The zero value means silently ignored.
type settingOutcome struct {
	adopted bool
	refusal error
	warning string // a part of its text
}

// What the first process does before the second one starts.
const (
	keepsRunning = false
	stops        = true
)

// Each setting that is stored with a group, job, lock or mailbox is adopted, refused or warned of.
func TestStoredSettingsAreNeverIgnoredSilently(t *testing.T) {
	natstest.Gate(t)
	type (
		group    = balance.Config
		consumer = consume.Config
		mailbox  = fabric.Mailbox
	)
	var (
		adopted      = settingOutcome{adopted: true}
		countChanged = settingOutcome{adopted: true, warning: "number of partitions has changed"}
		countIgnored = settingOutcome{warning: "keeps its number of partitions"}
		otherGroup   = settingOutcome{refusal: balance.ErrMismatch}
		otherInput   = settingOutcome{refusal: consume.ErrMismatch}
	)
	parts := func(n int) group { return group{Partitions: n} }
	fixed := func(n int) group { return group{Partitions: n, FixedPartitions: true} }
	strict := func(n int) group { return group{Partitions: n, Mode: balance.StrictIndex} }
	perZone := group{Partitions: 4, PerZone: true, Zone: "z"}
	output := func(progress string) consumer {
		return consumer{Output: consume.Output{Stream: "BILLS", Progress: progress}}
	}
	partitioned := func(token, n int) consumer { return consumer{PartitionToken: token, Partitions: n, KeyToken: 4} }

	for _, tt := range []struct {
		name   string
		change settingChange
		want   settingOutcome
	}{
		{"group: one more partition", changeGroup(parts(20), keepsRunning, parts(21)), countIgnored},
		{"group: one more partition after a stop", changeGroup(parts(20), stops, parts(21)), countIgnored},
		{"group: half the partitions", changeGroup(strict(8), stops, strict(4)), countIgnored},
		{"group: twice the partitions", changeGroup(parts(4), keepsRunning, parts(8)), countChanged},
		{"group: twice the strict partitions", changeGroup(strict(4), keepsRunning, strict(8)), countChanged},
		{"group: twice the partitions after a stop", changeGroup(strict(4), stops, strict(8)), countChanged},
		{"group: partitions of a passive member", changeGroup(parts(4), keepsRunning, group{Partitions: 8, Passive: true}), countIgnored},
		{"group: partitions beside a passive member", changeGroup(group{Partitions: 8, Passive: true}, keepsRunning, parts(3)), countChanged},
		{"group: fixed partitions", changeGroup(fixed(4), keepsRunning, fixed(8)), otherGroup},
		{"group: fixed partitions after a stop", changeGroup(parts(20), stops, fixed(21)), countChanged},
		{"group: partitions that only the newcomer fixes", changeGroup(parts(20), keepsRunning, fixed(21)), countIgnored},
		{"group: no partitions", changeGroup(parts(4), keepsRunning, group{}), otherGroup},
		{"group: no partitions after a stop", changeGroup(parts(4), stops, group{}), adopted},
		{"group: Layout", changeGroup(group{}, keepsRunning, group{Layout: balance.Sticky}), otherGroup},
		{"group: Layout after a stop", changeGroup(group{}, stops, group{Layout: balance.Sticky}), adopted},
		{"group: Mode", changeGroup(parts(4), keepsRunning, strict(4)), otherGroup},
		{"group: Mode after a stop", changeGroup(parts(4), stops, strict(4)), adopted},
		{"group: PerZone", changeGroup(parts(4), keepsRunning, perZone), otherGroup},
		{"group: PerZone after a stop", changeGroup(parts(4), stops, perZone), adopted},
		{"group: Workers, Weight and Zone of a reserved PID",
			changeGroup(group{Partitions: 4, Zone: "y", Rejoin: time.Hour}, stops, group{Partitions: 4, Workers: 2, Weight: 3, Zone: "z"}), adopted},

		{"consumer: Stream", changeConsumer(consumer{}, consumer{Stream: "BILLS"}), otherInput},
		{"consumer: KeyToken", changeConsumer(consumer{}, consumer{KeyToken: 2}), otherInput},
		{"consumer: Subjects", changeConsumer(consumer{}, consumer{Subjects: []string{"orders.a"}}), otherInput},
		{"consumer: PartitionToken", changeConsumer(partitioned(2, 4), partitioned(3, 4)), otherInput},
		{"consumer: Partitions", changeConsumer(partitioned(2, 4), partitioned(2, 8)), otherInput},
		{"consumer: Start", changeConsumer(consumer{}, consumer{Start: consume.Start{New: true}}), settingOutcome{warning: "Config.Start"}},
		{"consumer: Output", changeConsumer(output("bills.one"), output("bills.two")), adopted},

		{"job: period", changeOnce(time.Second, "backup"), adopted},
		{"job: Command", changeOnce(time.Hour, "restore"), settingOutcome{refusal: election.ErrNameTaken}},
		{"job: schedule", changeSchedule(keepsRunning), settingOutcome{adopted: true, warning: "another schedule"}},
		{"job: schedule after a stop", changeSchedule(stops), adopted},

		// A limit belongs to a request and not to the name, so that two limits make a read-write lock.
		{"lock: lower Limit", changeLimit(2, keepsRunning, 1), settingOutcome{refusal: lock.ErrTaken}},
		{"lock: higher Limit", changeLimit(1, keepsRunning, 2), settingOutcome{refusal: lock.ErrTaken}},
		{"lock: higher Limit after a stop", changeLimit(1, stops, 2), adopted},

		{"mailbox: Quota", changeMailbox(fabric.RoleAdmin, mailbox{Quota: 7}), settingOutcome{warning: "Mailbox.Quota"}},
		{"mailbox: Bytes", changeMailbox(fabric.RoleAdmin, mailbox{Bytes: 1 << 20}), settingOutcome{warning: "Mailbox.Bytes"}},
		{"mailbox: Age", changeMailbox(fabric.RoleAdmin, mailbox{Age: time.Hour}), settingOutcome{warning: "Mailbox.Age"}},
		{"mailbox: Ends", changeMailbox(fabric.RoleAdmin, mailbox{Ends: true}), adopted},
		{"mailbox: InFlight", changeMailbox(fabric.RoleAdmin, mailbox{InFlight: 1}), adopted},
		{"mailbox: InFlight of a candidate", changeMailbox(fabric.RoleCandidate, mailbox{InFlight: 1}), settingOutcome{warning: "Mailbox.InFlight"}},
		{"mailbox: CreateMailboxes", createMailboxTwice, settingOutcome{warning: "mailbox exists with other settings"}},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			f := &settingsFabric{t: t, server: s, js: natstest.JetStream(t, s.Connect())}
			adopted, err := tt.change(f)
			if adopted != tt.want.adopted || !errors.Is(err, tt.want.refusal) {
				t.Errorf("adopted = %t with the error %v, want %t with %v", adopted, err, tt.want.adopted, tt.want.refusal)
			}

			f.mu.Lock()
			defer f.mu.Unlock()
			warned := slices.ContainsFunc(f.warnings, func(text string) bool { return strings.Contains(text, tt.want.warning) })
			if warned != (tt.want.warning != "") {
				t.Errorf("the warnings are %q, want %q", f.warnings, tt.want.warning)
			}
		})
	}
}

// A settingsFabric starts processes, and collects their warnings.
type settingsFabric struct {
	t      *testing.T
	server *natstest.Server
	js     jetstream.JetStream

	mu       sync.Mutex // guards warnings
	warnings []string
}

// configure connects a process to the fabric's server and log.
func (f *settingsFabric) configure(c *fabric.Config) {
	nodetest.WithLink(f.server.Link())(c)
	c.Logger = natstest.OnLog(func(r slog.Record) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if r.Level >= slog.LevelWarn {
			f.warnings = append(f.warnings, r.Message)
		}
	})
}

func (f *settingsFabric) start(pid fabric.PID) *fabric.Node {
	return nodetest.Join(f.t, "", pid, f.configure)
}

// startSecond restarts the process first, or starts another one beside it.
func (f *settingsFabric) startSecond(first *fabric.Node, stop bool) *fabric.Node {
	time.Sleep(2 * time.Second)
	if !stop {
		return f.start("b")
	}
	nodetest.Leave(f.t, first)
	return f.start(first.PID())
}

func changeGroup(stored balance.Config, stop bool, changed balance.Config) settingChange {
	return func(f *settingsFabric) (bool, error) {
		joinGroup := func(n *fabric.Node, cfg balance.Config) (*balance.Group, error) {
			cfg.Group = "g"
			cfg.Mode = cmp.Or(cfg.Mode, balance.Overlap)
			cfg.OnChange = func(balance.Share) {}
			return balance.Join(natstest.Within(f.t, nodetest.WaitTimeout), n, cfg)
		}
		first := f.start("a")
		natstest.Must(joinGroup(first, stored))(f.t)
		second := f.startSecond(first, stop)
		g, err := joinGroup(second, changed)
		if err != nil {
			return false, err
		}
		time.Sleep(2 * time.Second)

		view := natstest.Must(roster.ParseView(f.read(second, bucketkey.View(bucketkey.GroupRoster("g")))))(f.t)
		self, _ := view.Find(string(second.PID()))
		hasOwn := g.Share().Workers == max(changed.Workers, 1) && self.Weight >= changed.Weight && self.Zone == changed.Zone
		return view.Kind == self.Kind && g.Partitions().Count() == changed.Partitions && (hasOwn || changed.Passive), nil
	}
}

// read returns a record of the bucket.
func (f *settingsFabric) read(n *fabric.Node, key string) kv.Entry {
	return natstest.Must(inside.Host(n).Session.Bucket().Get(f.t.Context(), key))(f.t)
}

func changeConsumer(stored, changed consume.Config) settingChange {
	return func(f *settingsFabric) (bool, error) {
		nodetest.MakeStreams(f.t, f.js, 1)
		joinGroup := func(n *fabric.Node, cfg consume.Config) error {
			cfg.Group = "g"
			cfg.Stream = cmp.Or(cfg.Stream, "ORDERS")
			_, err := consume.Join(natstest.Within(f.t, nodetest.WaitTimeout), n, cfg)
			return err
		}
		first := f.start("a")
		natstest.Check(f.t, joinGroup(first, stored))
		second := f.startSecond(first, stops)
		err := joinGroup(second, changed)

		claim := consumerecord.ParseOutputClaim(f.read(second, consumerecord.OutputClaimKey("g")).Value)
		return claim.Progress != stored.Output.Progress, err
	}
}

// changeOnce calls a job that another host has just run with the command "backup" for an hour.
func changeOnce(period time.Duration, command string) settingChange {
	return func(f *settingsFabric) (bool, error) {
		succeed := func(context.Context, *election.Term) error { return nil }
		first := f.start("a")
		e := must(election.New(first, election.Config{Name: "j", Command: "backup"}))
		natstest.Must(e.Once(f.t.Context(), time.Hour, succeed))(f.t)

		e = must(election.New(f.startSecond(first, keepsRunning), election.Config{Name: "j", Command: command}))
		_, err := e.Once(f.t.Context(), period, succeed)
		job := natstest.Must(e.Job(f.t.Context()))(f.t)
		return len(job.Runs) == 2 && job.Period == period, err
	}
}

func changeSchedule(stop bool) settingChange {
	return func(f *settingsFabric) (bool, error) {
		follow := func(n *fabric.Node, interval time.Duration) *election.Election {
			e := must(election.New(n, election.Config{Name: "j"}))
			go e.Each(f.t.Context(), election.Every(interval), func(context.Context, *election.Term, time.Time) error { return nil })
			return e
		}
		first := f.start("a")
		follow(first, 10*time.Second)
		e := follow(f.startSecond(first, stop), 2*time.Second)
		time.Sleep(20 * time.Second)

		job, err := e.Job(f.t.Context())
		return len(job.Runs) > 3, err
	}
}

func changeLimit(stored int, stop bool, changed int) settingChange {
	return func(f *settingsFabric) (bool, error) {
		first := f.start("a")
		natstest.Must(must(lock.New(first, lock.Config{Limit: stored})).Acquire(f.t.Context(), "l"))(f.t)

		locker := must(lock.New(f.startSecond(first, stop), lock.Config{Limit: changed}))
		for range changed {
			if _, err := locker.TryAcquire(f.t.Context(), "l"); err != nil {
				return false, err
			}
		}
		return true, nil
	}
}

// changeMailbox restarts a process whose mailbox has the default settings.
func changeMailbox(role fabric.Role, changed fabric.Mailbox) settingChange {
	return func(f *settingsFabric) (bool, error) {
		nodetest.Leave(f.t, nodetest.Join(f.t, "", "a", f.configure, func(c *fabric.Config) { c.Mailbox.On = true }))
		nodetest.Join(f.t, "", "a", f.configure, func(c *fabric.Config) {
			c.Role = role
			c.Mailbox = changed
			c.Mailbox.On = true
		})
		return f.mailboxHas(changed), nil
	}
}

func createMailboxTwice(f *settingsFabric) (bool, error) {
	cfg := nodetest.Config("", "admin", f.configure)
	natstest.Check(f.t, fabric.CreateMailboxes(f.t.Context(), cfg, "a"))
	cfg.Mailbox.InFlight = 1
	err := fabric.CreateMailboxes(f.t.Context(), cfg, "a")
	return f.mailboxHas(cfg.Mailbox), err
}

// mailboxHas reports whether the server applies the one limit that m sets to the mailbox of a.
func (f *settingsFabric) mailboxHas(m fabric.Mailbox) bool {
	stream := natstest.Must(f.js.Stream(f.t.Context(), "fab_t_production_mail"))(f.t)
	limits := stream.CachedInfo().Config
	box := natstest.Must(stream.Consumer(f.t.Context(), "mb-a"))(f.t).CachedInfo().Config
	return limits.MaxMsgsPerSubject == int64(m.Quota) || limits.MaxBytes == m.Bytes || m.Age > 0 && limits.MaxAge == m.Age ||
		box.MaxAckPending == m.InFlight || m.Ends && box.InactiveThreshold < fabric.DefaultMailAge
}
