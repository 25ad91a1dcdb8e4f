package contract

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// This file sets up what the calls in outageRows need.

func noWork(context.Context) error { return nil }

func (c *outageCell) election() *election.Election { return workElection(c.a) }

// adminConfig is for calls that make their own connection.
func (c *outageCell) adminConfig() fabric.Config { return c.config("admin", c.link) }

func (c *outageCell) term() *election.Term {
	return natstest.Must(c.election().Campaign(c.t.Context()))(c.t)
}

// job returns a term that has begun a run.
func (c *outageCell) job() *election.Term { return startJob(c.t.Context(), c.t, c.election()) }

// beginInJob is begin for a call that stores a job's progress. Such a call retries until the
// context of Once is done, so that gets the call's timeout.
func (c *outageCell) beginInJob() (context.Context, *election.Term) {
	once, cancel := context.WithCancel(c.t.Context())
	term := startJob(once, c.t, c.election())
	ctx := c.begin()
	time.AfterFunc(outageCallTimeout, cancel)
	return ctx, term
}

// startJob begins a run of e's job, and returns its term. The run lasts until ctx is done or
// the node leaves, even if the term is lost.
func startJob(ctx context.Context, t *testing.T, e *election.Election) *election.Term {
	began := make(chan *election.Term, 1)
	done := natstest.Go(func() error {
		return errorOf(e.Once(ctx, time.Hour, func(jobCtx context.Context, term *election.Term) error {
			began <- term
			<-jobCtx.Done()
			if !errors.Is(context.Cause(jobCtx), election.ErrResigned) {
				<-ctx.Done()
			}
			return context.Cause(jobCtx)
		}))
	})

	select {
	case term := <-began:
		t.Cleanup(func() { <-done })
		return term
	case err := <-done:
		t.Fatalf("Once = %v, want it to begin a run", err)
		return nil
	}
}

// withJob makes b run a job once.
func (c *outageCell) withJob() *outageCell {
	natstest.Check(c.t, runOnce(c.t.Context(), c.b, noWork))
	return c
}

// withPeriods stores a job that covers every period.
func (c *outageCell) withPeriods() *outageCell {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
	defer cancel()
	_ = runEachPeriod(ctx, c.b, noWork) // it ends with ctx
	return c
}

// withCandidate makes b campaign.
func (c *outageCell) withCandidate() *outageCell {
	c.background(func(ctx context.Context) {
		runLead(ctx, c.b, func(ctx context.Context) error { <-ctx.Done(); return nil })
	})
	return c
}

func (c *outageCell) withService() *outageCell {
	c.background(func(ctx context.Context) { c.b.Serve(ctx, "greet", 1, answerAfter(0)) })
	return c
}

// withMail creates the mail streams, and a mailbox for b.
func (c *outageCell) withMail() *outageCell {
	natstest.Check(c.t, fabric.CreateMailboxes(c.t.Context(), c.adminConfig(), "b"))
	return c
}

// request returns a request that a has received.
func (c *outageCell) request() *fabric.Message {
	c.background(func(ctx context.Context) { c.b.Request(ctx, "a", nil) })
	return natstest.Must(c.a.Receive(c.t.Context()))(c.t)
}

var outageGroup = balance.Config{Group: "work", Partitions: 1, Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {}}

// group makes node a member. The first member has the only partition.
func (c *outageCell) group(node *fabric.Node) *balance.Group {
	g := natstest.Must(balance.Join(c.t.Context(), node, outageGroup))(c.t)
	time.Sleep(time.Second)
	return g
}

// task returns the task of a call of balance.Run on a, which lasts until the test ends.
func (c *outageCell) task() *balance.Task {
	tasks := make(chan *balance.Task, 1)
	c.background(func(ctx context.Context) {
		balance.Run(ctx, c.a, outageGroup, func(ctx context.Context, task *balance.Task) error {
			offer(tasks, task)
			<-ctx.Done()
			return nil
		})
	})
	return natstest.Await(c.t, "the task", tasks)
}

// withGroup gives b the partition.
func (c *outageCell) withGroup() *outageCell {
	c.group(c.b)
	return c
}

// stream creates a stream with one message, and returns a client that shares the link of a.
func (c *outageCell) stream() jetstream.JetStream {
	js := natstest.Must(c.a.JetStream(c.t.Context()))(c.t)
	c.t.Cleanup(js.Conn().Close)
	natstest.CreateStream(c.t, js, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}})
	natstest.Must(js.Publish(c.t.Context(), "work.ada", nil))(c.t)
	return js
}

func (c *outageCell) publisher() *election.StreamPublisher {
	return natstest.Must(election.FenceStream(c.t.Context(), c.stream(), c.term(), "WORK", "work.fence"))(c.t)
}

var outageConsumer = consume.Config{Stream: "WORK", Group: "work", KeyToken: 2}

func (c *outageCell) consumer() *consume.Consumer {
	c.stream()
	return natstest.Must(consume.Join(c.t.Context(), c.a, outageConsumer))(c.t)
}

var outageStates = consume.Config{Stream: "WORK", Group: "totals", KeyToken: 2, State: true}

func (c *outageCell) stateConsumer() *consume.Consumer {
	c.stream()
	return natstest.Must(consume.Join(c.t.Context(), c.a, outageStates))(c.t)
}

// withStateGroup creates a consumer group with states, and without members.
func (c *outageCell) withStateGroup() *outageCell {
	natstest.Check(c.t, c.stateConsumer().Leave(c.t.Context()))
	return c
}

// withConsumerGroup creates a consumer group without members.
func (c *outageCell) withConsumerGroup() *outageCell {
	natstest.Check(c.t, c.consumer().Leave(c.t.Context()))
	return c
}
