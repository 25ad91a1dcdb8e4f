package status_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/status/probe"
)

// runPoller runs the group poll until ctx ends or, if fail is set, until the work has failed.
func runPoller(ctx context.Context, t *testing.T, node *fabric.Node, fail bool) {
	err := balance.Run(ctx, node, balance.Config{Group: "poll", Mode: balance.Overlap}, func(ctx context.Context, _ *balance.Task) error {
		if !fail {
			<-ctx.Done()
		}
		return errExit
	})
	if errors.Is(err, errExit) != fail {
		t.Errorf("Run = %v, want the failure: %t", err, fail)
	}
	time.Sleep(time.Second)
}

func TestFailingRunIsRetried(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, began := newTestFabric(t, s, "a", "b"), time.Now()
		for range lease.FailureThreshold {
			c.checkOnlyProblem("before the third failure", "", "")
			runPoller(t.Context(), t, c.members["b"], true)
		}
		const failing = "the work of b in group poll keeps failing: index 0 of 1: exit code 7"
		c.checkOnlyProblem("after three failures", status.CodeWorkFailing, failing)

		left := natstest.Go(func() bool { runPoller(t.Context(), t, c.members["b"], false); return true })
		time.Sleep(lease.StableAfter / 2)
		c.checkOnlyProblem("while the work is young", status.CodeWorkFailing, failing)
		time.Sleep(lease.StableAfter)
		c.checkOnlyProblem("after the work has run for a while", "", "")

		natstest.Check(t, c.members["b"].Leave(t.Context()))
		<-left
		if got := c.eventTexts(began, "fail"); len(got) != 1 {
			t.Errorf("history %q, want only %q", got, failing)
		}
	})
}

// The process has a second group, whose Run is canceled after the first has failed.
func TestFailingRunEndsItsProcess(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		for range lease.FailureThreshold {
			c.checkOnlyProblem("before the third failure", "", "")
			node := join(t, s.Link(), "b")
			other := natstest.Go(func() error {
				return balance.Run(t.Context(), node, balance.Config{Group: "other", Mode: balance.Overlap}, func(ctx context.Context, _ *balance.Task) error {
					<-ctx.Done()
					return nil
				})
			})
			time.Sleep(time.Second)
			runPoller(t.Context(), t, node, true)
			natstest.Check(t, node.Leave(t.Context()))
			<-other
			time.Sleep(time.Second)
		}
		c.checkOnlyProblem("after three failures", status.CodeWorkFailing, "the program of b keeps failing: index 0 of 1: exit code 7")
	})
}

func TestFailingPartitionIsReported(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a", "b")
		var failure atomic.Pointer[error] // of partition 1 at b; nil while that runs well
		run := func(node *fabric.Node) {
			cfg := balance.Config{Group: "poll", Mode: balance.Overlap, Partitions: 2, Restart: true}
			balance.Run(t.Context(), node, cfg, func(ctx context.Context, task *balance.Task) error {
				for ; ctx.Err() == nil; time.Sleep(time.Second) {
					if err := failure.Load(); err != nil && task.Index() == 1 && node.PID() == "b" {
						return *err
					}
				}
				return nil
			})
		}
		failWith := func(text string) {
			t.Helper()
			failure.Store(new(errors.New(text)))
			time.Sleep(30 * time.Second)
			c.checkOnlyProblem("after "+text, status.CodeWorkFailing, "the work of b in group poll keeps failing: partition 1 of 2: "+text)
		}

		go run(c.members["b"])
		failWith("a timeout")
		failWith("a revoked key")
		checkProbe(t, probe.Handler(t.Context(), c.members["b"]), "/readyz", 200, "ok")

		failure.Store(nil)
		time.Sleep(lease.StableAfter + 20*time.Second)
		c.checkOnlyProblem("after the call has run for a while", "", "")

		failWith("another timeout")
		go run(c.members["a"])
		time.Sleep(5 * time.Second)
		c.checkOnlyProblem("after the partition has moved", "", "")
	})
}
