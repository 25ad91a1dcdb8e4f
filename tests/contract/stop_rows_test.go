package contract

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// A stopRow is one call that runs a user's handler or job.
type stopRow struct {
	name string
	// run makes the call on node, with f as the user's function.
	run func(ctx context.Context, node *fabric.Node, f workFunc) error
	// send gives the node a one piece of work, and returns what the sender is told. It is nil for a
	// job, which starts by itself.
	send func(ctx context.Context, client *fabric.Node) error
	// isUnfinished reports whether the first piece of work counts as not done, after the node has
	// left. It is nil if nobody can know.
	isUnfinished func(*stopCell) bool
}

var stopRows = []stopRow{
	{"fabric.Node.Handle with a request", runInbox, sendRequest, (*stopCell).senderHasError},
	{"fabric.Node.Handle with Standard", runInbox, sendInMode(fabric.Standard), (*stopCell).senderHasReport},
	{"fabric.Node.Handle with Acked", runInbox, sendInMode(fabric.Acked), (*stopCell).senderHasReport},
	{"fabric.Node.Handle with Reliable", runInbox, sendInMode(fabric.Reliable), (*stopCell).senderHasReport},
	{"fabric.Node.Handle with Durable", runInbox, sendInMode(fabric.Durable), (*stopCell).isRepeated},
	{"fabric.Node.HandleByKey with Reliable", runByKey, sendInMode(fabric.Reliable), (*stopCell).senderHasReport},
	{"fabric.Node.HandleByKey with Durable", runByKey, sendInMode(fabric.Durable), (*stopCell).isRepeated},
	{"fabric.Node.Serve", runService, sendAnycast, (*stopCell).senderHasError},
	{"fabric.Node.Serve inside Lead", runLeaderService, sendAnycast, (*stopCell).senderHasError},
	{"fabric.Node.HandleTopic", runTopic, sendToTopic, nil},
	{"balance.Join with OnRequest", runKeysUnderJoin, sendToKey, (*stopCell).senderHasError},
	{"balance.Run with OnRequest", runKeysUnderRun, sendToKey, (*stopCell).senderHasError},
	{"consume.Consumer.Handle", runConsumer, sendToStream, (*stopCell).isRepeated},
	{"election.Election.Once", runOnce, nil, (*stopCell).isRepeated},
	{"election.Election.OnceAt", runOnceAt, nil, (*stopCell).isRepeated},
	{"election.Election.Each", runYearly, nil, (*stopCell).isRepeated},
	{"election.Election.EachPeriod", runYearlyPeriods, nil, (*stopCell).isRepeated},
	{"election.Election.RunNow", runNow, nil, (*stopCell).isInterrupted},
	{"election.Step", runFirstStep, nil, (*stopCell).isRepeated},
	{"lock.Locker.Do inside a job", insideDo(runOnce), nil, (*stopCell).isRepeated},
	{"lock.Locker.Do inside a step", insideDo(runFirstStep), nil, (*stopCell).isRepeated},
	{"lock.Locker.Do inside Serve", insideDo(runService), sendAnycast, (*stopCell).senderHasError},
	{"lock.Locker.Do inside a consumer", insideDo(runConsumer), sendToStream, (*stopCell).isRepeated},
	{"lock.Locker.Do inside Handle with Durable", insideDo(runInbox), sendInMode(fabric.Durable), (*stopCell).isRepeated},
}

func asHandler(f workFunc) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(ctx context.Context, _ *fabric.Message) ([]byte, error) { return nil, f(ctx) }
}

func asJob(f workFunc) func(context.Context, *election.Term) error {
	return func(ctx context.Context, _ *election.Term) error { return f(ctx) }
}

func runInbox(ctx context.Context, node *fabric.Node, f workFunc) error {
	return node.Handle(ctx, 2, asHandler(f))
}

func runByKey(ctx context.Context, node *fabric.Node, f workFunc) error {
	return node.HandleByKey(ctx, 2, func(*fabric.Message) string { return "ada" }, asHandler(f))
}

func runService(ctx context.Context, node *fabric.Node, f workFunc) error {
	return node.Serve(ctx, "work", 2, asHandler(f))
}

func runLeaderService(ctx context.Context, node *fabric.Node, f workFunc) error {
	return runLead(ctx, node, func(ctx context.Context) error { return runService(ctx, node, f) })
}

func runTopic(ctx context.Context, node *fabric.Node, f workFunc) error {
	return node.HandleTopic(ctx, "work", 2, asHandler(f))
}

func keyGroup(f workFunc) balance.Config {
	return balance.Config{Group: "keys", Partitions: 1, OnRequest: asHandler(f)}
}

// runKeysUnderJoin leaves the group when ctx ends, because the context of Join limits only the join.
func runKeysUnderJoin(ctx context.Context, node *fabric.Node, f workFunc) error {
	g, err := balance.Join(ctx, node, keyGroup(f))
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
	case <-g.Context().Done():
	}
	return g.Leave(context.WithoutCancel(ctx))
}

func runKeysUnderRun(ctx context.Context, node *fabric.Node, f workFunc) error {
	return balance.Run(ctx, node, keyGroup(f), func(ctx context.Context, _ *balance.Task) error {
		<-ctx.Done()
		return nil
	})
}

// insideDo makes the function of run do its work under a lock.
func insideDo(run func(context.Context, *fabric.Node, workFunc) error) func(context.Context, *fabric.Node, workFunc) error {
	return func(ctx context.Context, node *fabric.Node, f workFunc) error {
		locks := must(lock.New(node, lock.Config{}))
		return run(ctx, node, func(ctx context.Context) error {
			return locks.Do(ctx, "table", func(ctx context.Context, _ *lock.Lock) error { return f(ctx) })
		})
	}
}

// runConsumer allows one attempt, so that a message is repeated only if the stop has used none.
func runConsumer(ctx context.Context, node *fabric.Node, f workFunc) error {
	js := must(node.JetStream(ctx))
	defer js.Conn().Close()
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}}))

	c, err := consume.Join(ctx, node, consume.Config{Stream: "WORK", Group: "work", KeyToken: 2, Attempts: 1})
	if err != nil {
		return err
	}
	return c.Handle(ctx, func(ctx context.Context, _ *consume.Message) error { return f(ctx) })
}

func runOnceAt(ctx context.Context, node *fabric.Node, f workFunc) error {
	_, err := workElection(node).OnceAt(ctx, time.Now(), time.Hour, asJob(f))
	return err
}

// A yearlySchedule is due two seconds into each year. Fake time begins with a year.
type yearlySchedule struct{}

func (yearlySchedule) Next(after time.Time) time.Time {
	next := time.Date(after.Year(), time.January, 1, 0, 0, 2, 0, time.UTC)
	if !next.After(after) {
		return next.AddDate(1, 0, 0)
	}
	return next
}

func runYearly(ctx context.Context, node *fabric.Node, f workFunc) error {
	return workElection(node).Each(ctx, yearlySchedule{}, func(ctx context.Context, _ *election.Term, _ time.Time) error {
		return f(ctx)
	})
}

func runYearlyPeriods(ctx context.Context, node *fabric.Node, f workFunc) error {
	return workElection(node).EachPeriod(ctx, yearlySchedule{}, func(ctx context.Context, _ *election.Term, _, _ time.Time) error {
		return f(ctx)
	})
}

func runNow(ctx context.Context, node *fabric.Node, f workFunc) error {
	_, err := workElection(node).RunNow(ctx, asJob(f))
	return err
}

// runFirstStep runs f as the first step of a job that never finishes, so that only the step's own
// outcome keeps it from being repeated.
func runFirstStep(ctx context.Context, node *fabric.Node, f workFunc) error {
	_, err := workElection(node).Once(ctx, time.Hour, func(ctx context.Context, term *election.Term) error {
		if _, err := election.Step(ctx, term, "first", func(ctx context.Context) (int, error) { return 1, f(ctx) }); err != nil {
			return err
		}
		<-ctx.Done()
		return context.Cause(ctx)
	})
	return err
}

func sendRequest(ctx context.Context, client *fabric.Node) error {
	_, err := client.Request(ctx, "a", nil)
	return err
}

func sendAnycast(ctx context.Context, client *fabric.Node) error {
	_, err := client.Anycast(ctx, "work", nil)
	return err
}

func sendToKey(ctx context.Context, client *fabric.Node) error {
	keys := must(balance.Observe(ctx, client, balance.Config{Group: "keys"}))
	defer keys.Leave(ctx)
	_, err := keys.Request(ctx, "ada", nil)
	return err
}

func sendInMode(mode fabric.Mode) func(context.Context, *fabric.Node) error {
	return func(ctx context.Context, client *fabric.Node) error {
		return client.SendMsg(ctx, &fabric.Message{To: "a", Mode: mode})
	}
}

func sendToTopic(ctx context.Context, client *fabric.Node) error {
	return client.Publish(ctx, "work", nil)
}

func sendToStream(ctx context.Context, client *fabric.Node) error {
	js := must(client.JetStream(ctx))
	defer js.Conn().Close()
	_, err := js.Publish(ctx, "work.ada", nil)
	return err
}

func (c *stopCell) senderHasError() bool {
	return natstest.Await(c.t, "the sender's result", c.sent) != nil
}

func (c *stopCell) senderHasReport() bool {
	natstest.Check(c.t, natstest.Await(c.t, "the sender's result", c.sent))
	time.Sleep(time.Second) // Flush does not wait for the report on a message that was confirmed
	return c.client.Flush(c.t.Context()) != nil
}

// isRepeated starts the next process, and reports whether it gets the work.
func (c *stopCell) isRepeated() bool {
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Second)
	defer cancel()
	repeated := make(chan struct{}, 1)
	_ = c.row.run(ctx, c.join("a"), func(context.Context) error {
		offer(repeated, struct{}{})
		return nil
	})
	return len(repeated) > 0
}

func (c *stopCell) isInterrupted() bool {
	runs := natstest.Must(workElection(c.client).Runs(c.t.Context()))(c.t)
	return len(runs) != 1 || runs[0].Result() != "ok"
}
