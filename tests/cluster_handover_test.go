package tests

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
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
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
)

// serverStartupTime is the age below which a replica without a leader is silent. An older one
// refuses reads instead.
const serverStartupTime = 10 * time.Second

// TestReadsDuringAHandover makes the bucket's leader step down, and then JetStream's meta leader,
// as in a rolling restart. No server replies just after the vote, so a few reads may time out, but
// none may report an outage.
func TestReadsDuringAHandover(t *testing.T) {
	natstest.Slow(t)
	program := fabricNode(t)
	c := natstest.StartSetup(t, 3, natstest.Setup{Proxied: true, Config: `accounts { $SYS { users: [{user: sys, password: sys}] } }`})
	aged := time.After(serverStartupTime)
	n := nodetest.Join(t, c.URL(), "a", nodetest.WithLease(15*time.Second))
	reads := publicReads(t, n)
	for from := range 3 { // so that a vote takes long enough to be met
		c.Route(from, (from+1)%3).Delay(10 * time.Millisecond)
		c.Route(from, (from+2)%3).Delay(10 * time.Millisecond)
	}
	nc := c.Connect()
	stepDown := func() {
		natstest.Check(t, nc.PublishRequest("$JS.API.STREAM.LEADER.STEPDOWN."+nodetest.Bucket, "nobody", nil))
	}
	<-aged

	const handovers = 6
	const readTimeout = 10 * time.Second // a lost listing of the mailboxes can take all of it
	bounds := natstest.WatchTimeBounds(t)
	checkReads := func(leader string, stepDown, awaitSuccessor func()) {
		var timeouts atomic.Int64
		for i := range handovers {
			stepDown()
			time.Sleep(time.Duration(i) * 5 * time.Millisecond)
			var wg sync.WaitGroup
			for name, read := range reads {
				wg.Go(func() {
					if err := read(natstest.Within(t, readTimeout)); errors.Is(err, context.DeadlineExceeded) {
						timeouts.Add(1)
						t.Logf("%s, %s: %v", leader, name, err)
					} else if err != nil {
						bounds.Missed("%s, %s: %v", leader, name, err)
					}
				})
			}
			wg.Wait()
			awaitSuccessor()
		}
		if got, calls := int(timeouts.Load()), handovers*len(reads); got > calls/3 {
			bounds.Missed("%s: %d of %d reads have timed out, want at most a third", leader, got, calls)
		}
	}
	checkReads("the bucket's leader", stepDown, func() { c.LeaderOf(nodetest.Bucket) })

	// doctor may warn, with exit code 1, but none of its checks may fail.
	for verb, wantCodes := range map[string][]int{"status": {0}, "doctor": {0, 1}} {
		run := func() error {
			cmd := exec.CommandContext(natstest.Within(t, nodetest.WaitTimeout), program, verb, "-k", "t", "-s", c.URL())
			if out, err := cmd.CombinedOutput(); !slices.Contains(wantCodes, cmd.ProcessState.ExitCode()) {
				return fmt.Errorf("%s: %w, want an exit code in %v:\n%s", verb, err, wantCodes, out)
			}
			return nil
		}
		began := time.Now()
		natstest.Check(t, run())
		step := time.Since(began) / (2 * handovers)

		for i := range 2 * handovers { // spread over the command's requests
			result := natstest.Go(run)
			time.Sleep(time.Duration(i) * step)
			stepDown()
			if err := <-result; err != nil {
				bounds.Missed("%v", err)
			}
			time.Sleep(300 * time.Millisecond)
			c.LeaderOf(nodetest.Bucket)
		}
	}

	// Only the meta leader can list the mailboxes.
	natstest.Check(t, fabric.CreateMailboxes(t.Context(), nodetest.Config(c.URL(), "admin"), "b"))
	natstest.Check(t, nodetest.BroadcastDurable(t.Context(), n))
	reads["Durable broadcast"] = func(ctx context.Context) error { return nodetest.BroadcastDurable(ctx, n) }
	reads["status.Read"] = func(ctx context.Context) error { return nodetest.ReadWholeStatus(ctx, n) }
	system := c.Connect(nats.UserInfo("sys", "sys"))
	stepDownMeta := func() {
		natstest.Check(t, system.PublishRequest("$JS.API.META.LEADER.STEPDOWN", "nobody", nil))
	}
	checkReads("the meta leader", stepDownMeta, c.WaitReady)
}

// publicReads sets up each feature on n, and returns the calls that only read the bucket.
// TestReadsWithoutALeader also has those that wait for their turn.
func publicReads(t *testing.T, n *fabric.Node) map[string]func(context.Context) error {
	background := func(f func(context.Context)) {
		done := natstest.Go(func() bool { f(t.Context()); return true })
		t.Cleanup(func() { <-done })
	}

	job := natstest.Must(election.New(n, election.Config{Name: "work"}))(t)
	natstest.Must(job.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return nil }))(t)
	leaders := natstest.Must(election.New(n, election.Config{Name: "leaders"}))(t)
	term := natstest.Must(leaders.Campaign(t.Context()))(t)

	work := balance.Config{Group: "work", Partitions: 1, Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {}}
	tasks := make(chan *balance.Task, 1)
	background(func(ctx context.Context) {
		balance.Run(ctx, n, work, func(ctx context.Context, task *balance.Task) error {
			select {
			case tasks <- task:
			default: // only the first task is needed
			}
			<-ctx.Done()
			return nil
		})
	})
	task := natstest.Await(t, "the task", tasks)
	values := work
	values.Group = "values"
	group := natstest.Must(balance.Join(t.Context(), n, values))(t)

	js := natstest.Must(n.JetStream(t.Context()))(t)
	t.Cleanup(js.Conn().Close)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}})
	natstest.Must(js.Publish(t.Context(), "work.ada", nil))(t)
	consumer := consume.Config{Stream: "WORK", Group: "consumers", KeyToken: 2}
	member := natstest.Must(consume.Join(t.Context(), n, consumer))(t)
	background(func(ctx context.Context) {
		member.Handle(ctx, func(context.Context, *consume.Message) error { return nil })
	})
	of := status.Config{Node: n}

	return map[string]func(context.Context) error{
		"election.List":        func(ctx context.Context) error { return errorOf(election.List(ctx, n)) },
		"Election.Leader":      func(ctx context.Context) error { return errorOf(leaders.Leader(ctx)) },
		"Election.Waiting":     func(ctx context.Context) error { return errorOf(leaders.Waiting(ctx)) },
		"Election.Job":         func(ctx context.Context) error { return errorOf(job.Job(ctx)) },
		"Election.Runs":        func(ctx context.Context) error { return errorOf(job.Runs(ctx)) },
		"Election.CheckPause":  job.CheckPause,
		"Election.CheckDelete": job.CheckDelete,
		"Term.Get":             func(ctx context.Context) error { return errorOf(term.Get(ctx, "k")) },
		"lock.List":            func(ctx context.Context) error { return errorOf(lock.List(ctx, n, 10)) },
		"lock.Inspect":         func(ctx context.Context) error { return errorOf(lock.Inspect(ctx, n, "work")) },
		"Group.Get":            func(ctx context.Context) error { return errorOf(group.Get(ctx, "k")) },
		"Task.Get":             func(ctx context.Context) error { return errorOf(task.Get(ctx, "k")) },
		"balance.CheckDelete": func(ctx context.Context) error {
			return nodetest.Unless(balance.ErrInUse, balance.CheckDelete(ctx, n, "values"))
		},
		"consume.ListGroups":  func(ctx context.Context) error { return errorOf(consume.ListGroups(ctx, n)) },
		"consume.ListSkipped": func(ctx context.Context) error { return errorOf(consume.ListSkipped(ctx, n, consumer)) },
		"consume.ReadLag":     func(ctx context.Context) error { return errorOf(consume.ReadLag(ctx, n, consumer)) },
		"consume.PlanReset": func(ctx context.Context) error {
			return nodetest.Unless(consume.ErrInUse, errorOf(consume.PlanReset(ctx, n, consumer)))
		},
		"status.Read":     func(ctx context.Context) error { return errorOf(status.Read(ctx, of)) },
		"status.ReadLock": func(ctx context.Context) error { return errorOf(status.ReadLock(ctx, "work", of)) },
		"status.At":       func(ctx context.Context) error { return errorOf(status.At(ctx, time.Now(), of)) },
		"status.History":  func(ctx context.Context) error { return nodetest.FirstError(status.History(ctx, time.Time{}, of)) },
	}
}
