package random

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A plantedBug is an operation that looks to the checks as a bug of the library would.
type plantedBug struct {
	do   func(*actor)
	want string // how the reason of the failure begins
}

func plantedBugs() map[string]plantedBug {
	always := func() bool { return true }
	return map[string]plantedBug{
		"panic on another goroutine": {func(*actor) { go panic("planted") }, "panic: planted"},
		"panic in a call": {func(a *actor) {
			a.call("Planted.Panic", func(context.Context) error { panic("planted") })
		}, "panic: planted"},
		"two leaders": {func(a *actor) {
			// Each node has an election of its own, but records its term under the same name.
			term := natstest.Must(a.newElection(election.Config{Name: a.name}).Campaign(a.ctx))(a.run.t)
			a.hold("election", term.Token(), whileHeld(term.Context()))
		}, "two holders"},
		"falling token": {func(a *actor) {
			a.hold(a.name, 2, always)()
			a.hold(a.name, 1, always)()
		}, "falling token"},
		"work that outlives its node": {func(a *actor) { a.hold(a.name, 0, always) }, "holder after the end"},
		"call that ignores its context": {func(a *actor) {
			a.call("Node.Receive", func(context.Context) error { return errorOf(a.node.Receive(a.ctx)) })
		}, "late return"},
		"closed connection of a node that has left": {func(a *actor) {
			a.endNode("Node.Leave", a.node.Leave)
			a.call("Planted.Read", func(context.Context) error { return nats.ErrConnectionClosed })
		}, "wrong error"},
		"cancellation of an internal context": {func(a *actor) {
			a.patient = true
			a.call("Planted.Read", func(context.Context) error { return context.Canceled })
		}, "wrong error"},
		"lease that is lost without a fault": {func(a *actor) {
			a.call("Planted.Read", func(context.Context) error { return election.ErrLost })
		}, "wrong error"},
		"callback after the return": {func(a *actor) {
			a.callBlocking("Planted.Handle", func(_ context.Context, cb *callbacks) error {
				time.AfterFunc(time.Millisecond, func() { cb.enter(a, "the handler")() })
				return nil
			})
		}, "callback after the end"},
		"return during a callback": {func(a *actor) {
			a.callBlocking("Planted.Handle", func(_ context.Context, cb *callbacks) error {
				cb.enter(a, "the handler")
				return nil
			})
		}, "callback after the end"},
		"ready without SetReady": {func(a *actor) {
			a.patient = true
			m, cfg := a.newMember()
			m.mayBeReady.Store(false)
			m.join(cfg)
		}, "work for a member that is not ready"},
		"message that arrives twice": {func(a *actor) {
			a.checkFirstArrival(&fabric.Message{})
			a.checkFirstArrival(&fabric.Message{})
		}, "duplicate"},
		"message that overtakes another": {func(a *actor) {
			natstest.Check(a.run.t, a.run.stream.publishKey(a, 1))
			a.run.stream.checkOrder(a, &consume.Message{Key: "1", Sequence: 100})
		}, "wrong order"},
		"term that is never resigned": {func(a *actor) {
			a.newElection(election.Config{Name: "election0"}).Try(a.ctx)
		}, "no convergence of elections"},
		"lock that is never released": {func(a *actor) {
			natstest.Must(a.newLocker("lock0"))(a.run.t).TryAcquire(a.ctx, "lock0")
		}, "no convergence of locks"},
		"member that never leaves": {func(a *actor) {
			balance.Join(a.ctx, a.node, balance.Config{Group: groupName})
		}, "no convergence of groups"},
		"observer that never leaves": {func(a *actor) {
			balance.Observe(a.ctx, a.node, balance.Config{Group: groupName})
		}, "leaked goroutine when all objects have ended"},
		"connection that is never closed": {func(a *actor) { a.node.JetStream(a.ctx) }, "leaked goroutine when all nodes have left"},
	}
}

// plantedPlan returns a plan without faults, in which each node commits the bug once.
func plantedPlan(name string) plan {
	do := func(a *actor) {
		if _, done := a.received.LoadOrStore(name, true); !done {
			plantedBugs()[name].do(a.fork(a.run.t.Context())) // which does not end with the workers
		}
		a.countCall()
	}
	return plan{
		features: []*feature{elections(), locks(), groups(), consumers()}, operations: []operation{{name: name, do: do}},
		lease: fabric.DefaultLease, tempo: 100 * time.Millisecond, names: 1, calls: 20,
	}
}

func TestChecksFindPlantedBugs(t *testing.T) {
	natstest.Slow(t)
	const seed = 7
	program := childProgram(t)

	for name, bug := range plantedBugs() {
		t.Run(name, func(t *testing.T) {
			result := runChild(t, program, seed, name)
			if result.err == nil {
				t.Fatalf("the seed passes, want %q", bug.want)
			}
			if got, _ := result.reason(); !strings.HasPrefix(strings.TrimPrefix(got, failurePrefix), bug.want) {
				t.Errorf("the seed fails with %q, want %q", got, bug.want)
			}
		})
	}

	t.Run("report", func(t *testing.T) {
		t.Setenv("TMPDIR", t.TempDir()) // for the log that the report keeps
		report := runChild(t, program, seed, "panic in a call").report(t)
		for _, want := range []string{"seed 7: panic: planted", repeatCommand(seed), "calls Planted.Panic"} {
			if !strings.Contains(report, want) {
				t.Errorf("the report lacks %q:\n%s", want, report)
			}
		}
	})
}
