package contract

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	callbackLease = 10 * time.Second
	callbackGrace = callbackLease / 5 // consumer groups have no other
)

// A workFunc is the user's code in TestCallbackContract.
type workFunc = func(context.Context) error

// A callbackColumn is one way to run a user's function on one node at a time.
type callbackColumn struct {
	name string
	// run offers node for the work until ctx ends, and calls f when it is the node's turn.
	run func(ctx context.Context, node *fabric.Node, f workFunc) error
	// move takes the work from the node a, and waits for that. It is nil if the work cannot be moved.
	move func(ctx context.Context, operator *fabric.Node) error

	onlyMoves      bool // it differs from another column only in move
	hasOutput      bool // it differs from another column only in its output
	moveIsSilent   bool // a move does not cancel the function's context
	lingers        bool // its context stays live for FinishTimeout after a request to finish
	timedLate      bool // the time until it is overdue begins only when that context ends
	drainWaits     bool // Drain waits before it cancels that context
	leaveStops     bool // Leave does not wait for the work, so it says "stop now"
	returnsError   bool // run returns the function's error
	logsError      bool // the node's logger gets the function's error
	survivesAPanic bool // the panic reaches the caller's goroutine, so the caller can recover
}

var callbackColumns = []callbackColumn{
	{name: "Lead", run: runLead, move: moveLeader, returnsError: true, logsError: true, survivesAPanic: true},
	{name: "Lead with a transfer", run: runLead, move: transferLeader, onlyMoves: true},
	{name: "Lead with preemption", run: runLead, move: preemptLeader, onlyMoves: true},
	{name: "Each with a cancellation", run: runEach, move: cancelRun, onlyMoves: true},
	{name: "Once", run: runOnce, move: moveLeader, lingers: true, returnsError: true, survivesAPanic: true},
	{name: "Each", run: runEach, move: moveLeader, lingers: true, logsError: true, survivesAPanic: true},
	{name: "Campaign", run: runCampaign, move: moveLeader, leaveStops: true},
	{name: "Do", run: runDo, drainWaits: true, returnsError: true, survivesAPanic: true},
	{name: "Acquire", run: runAcquire, leaveStops: true},
	{name: "Handle", run: runHandle, move: moveShare, moveIsSilent: true, lingers: true, timedLate: true, drainWaits: true, logsError: true},
	{name: "Handle with Output", run: runHandleWithOutput, hasOutput: true},
	{name: "Run", run: runTasks, move: moveShare, returnsError: true, logsError: true, survivesAPanic: true},
	{name: "OnAssign", run: runInGroup(false), move: moveShare},
	{name: "OnRevoke", run: runInGroup(true), move: moveShare},
}

func workElection(node *fabric.Node) *election.Election {
	return must(election.New(node, election.Config{Name: "work", Grace: callbackGrace}))
}

func workLocker(node *fabric.Node) *lock.Locker {
	return must(lock.New(node, lock.Config{Grace: callbackGrace}))
}

func moveLeader(ctx context.Context, operator *fabric.Node) error {
	_, err := workElection(operator).AskResign(ctx)
	return err
}

func transferLeader(ctx context.Context, operator *fabric.Node) error {
	_, err := workElection(operator).AskTransfer(ctx, "b")
	return err
}

// preemptLeader joins the election with a higher priority, and resigns when it has won.
func preemptLeader(ctx context.Context, operator *fabric.Node) error {
	term, err := must(election.New(operator, election.Config{Name: "work", Priority: 1, Preempt: true})).Campaign(ctx)
	if err != nil {
		return err
	}
	return term.Resign(ctx)
}

func cancelRun(ctx context.Context, operator *fabric.Node) error {
	run, err := workElection(operator).AskCancel(ctx)
	if err == nil && !run.Canceled {
		err = errors.New("the run is " + run.Result())
	}
	return err
}

func moveShare(ctx context.Context, operator *fabric.Node) error {
	return balance.Evict(ctx, operator, "work", "a", nil)
}

func runLead(ctx context.Context, node *fabric.Node, f workFunc) error {
	return workElection(node).Lead(ctx, func(ctx context.Context, _ *election.Term) error { return f(ctx) })
}

func runOnce(ctx context.Context, node *fabric.Node, f workFunc) error {
	_, err := workElection(node).Once(ctx, time.Hour, func(ctx context.Context, _ *election.Term) error { return f(ctx) })
	return err
}

func runEach(ctx context.Context, node *fabric.Node, f workFunc) error {
	return workElection(node).Each(ctx, election.Every(5*time.Second), func(ctx context.Context, _ *election.Term, _ time.Time) error { return f(ctx) })
}

func runEachPeriod(ctx context.Context, node *fabric.Node, f workFunc) error {
	return workElection(node).EachPeriod(ctx, election.Every(5*time.Second), func(ctx context.Context, _ *election.Term, _, _ time.Time) error { return f(ctx) })
}

func runCampaign(ctx context.Context, node *fabric.Node, f workFunc) error {
	term, err := workElection(node).Campaign(ctx)
	if err != nil {
		return err
	}
	return errors.Join(work.Run(ctx, term.Context(), f), term.Resign(ctx))
}

func runDo(ctx context.Context, node *fabric.Node, f workFunc) error {
	return workLocker(node).Do(ctx, "work", func(ctx context.Context, _ *lock.Lock) error { return f(ctx) })
}

func runAcquire(ctx context.Context, node *fabric.Node, f workFunc) error {
	held, err := workLocker(node).Acquire(ctx, "work")
	if err != nil {
		return err
	}
	return errors.Join(work.Run(ctx, held.Context(), f), held.Release(ctx))
}

// runHandle consumes a stream with one message. The group has one partition, so that it stays with the first member.
func runHandle(ctx context.Context, node *fabric.Node, f workFunc) error {
	js := must(node.JetStream(ctx))
	defer js.Conn().Close()
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}}))
	must(js.Publish(ctx, "work.0.ada", nil, jetstream.WithMsgID("only")))
	c, err := consume.Join(ctx, node, consume.Config{Stream: "WORK", Group: "work", KeyToken: 3, PartitionToken: 2, Partitions: 1})
	if err != nil {
		return err
	}
	return c.Handle(ctx, func(ctx context.Context, _ *consume.Message) error { return f(ctx) })
}

// runTasks works on the only partition of a strict group.
func runTasks(ctx context.Context, node *fabric.Node, f workFunc) error {
	cfg := balance.Config{Group: "work", Partitions: 1, Mode: balance.StrictIndex}
	return balance.Run(ctx, node, cfg, func(ctx context.Context, _ *balance.Task) error { return f(ctx) })
}

// runInGroup works on the only partition of a strict group, as a program would: OnAssign starts f, and OnRevoke asks it
// to finish and waits. f learns that it must stop from the context of one of the two callbacks.
func runInGroup(stopFromOnRevoke bool) func(context.Context, *fabric.Node, workFunc) error {
	return func(ctx context.Context, node *fabric.Node, f workFunc) error {
		var scope *work.Scope
		var returned chan struct{}
		stopWith := func(ctx context.Context) {
			held, scope := fabric.Held(ctx), scope
			context.AfterFunc(held, func() { scope.Stop(context.Cause(held)) })
		}
		g, err := balance.Join(ctx, node, balance.Config{
			Group: "work", Partitions: 1, Mode: balance.StrictIndex,
			OnAssign: func(ctx context.Context, _ []int) {
				scope, returned = work.New(context.WithoutCancel(ctx)), make(chan struct{})
				if !stopFromOnRevoke {
					stopWith(ctx)
				}
				go func() {
					defer close(returned)
					_ = f(scope.Context())
				}()
			},
			OnRevoke: func(ctx context.Context, _ []int) {
				if stopFromOnRevoke {
					stopWith(ctx)
				}
				scope.Finish(nil)
				<-returned
			},
		})
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-g.Context().Done():
		}
		return g.Leave(context.WithoutCancel(ctx))
	}
}
