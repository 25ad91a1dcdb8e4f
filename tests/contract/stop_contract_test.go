package contract

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// stopWays are the ways in which a program stops a call.
var stopWays = map[string]func(*stopCell){
	"cancel, wait and leave": func(c *stopCell) {
		c.cancel()
		<-c.returned
	},
	"cancel and leave": func(c *stopCell) { c.cancel() },
	"only leave":       func(*stopCell) {},
}

// A stopBehavior is what the user's function does from the moment of the stop.
type stopBehavior struct {
	work       workFunc
	takes      time.Duration
	unfinished bool
}

var stopBehaviors = map[string]stopBehavior{
	"finishes in time": {
		work:  func(ctx context.Context) error { return pause.For(ctx, fabric.DefaultFinishTimeout-time.Second) },
		takes: fabric.DefaultFinishTimeout - time.Second,
	},
	"gives up with nil": {
		work: func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		},
		takes: fabric.DefaultFinishTimeout, unfinished: true,
	},
	"finishes under Held": {
		work:  func(ctx context.Context) error { return pause.For(fabric.Held(ctx), 20*time.Second) },
		takes: 20 * time.Second,
	},
	"stops early under Held": {
		work: func(ctx context.Context) error {
			return errors.Join(pause.For(fabric.Held(ctx), 8*time.Second), context.Cause(ctx))
		},
		takes: 8 * time.Second, unfinished: true,
	},
}

// TestStopContract checks the rule of "Shut down" in docs/service.md, with every default, for each
// call, each way to stop it, and each behavior of its function.
func TestStopContract(t *testing.T) {
	natstest.Long(t)
	for _, row := range stopRows {
		for way, stop := range stopWays {
			for name, behavior := range stopBehaviors {
				natstest.RunBubble(t, row.name+"/"+way+"/"+name, func(t *testing.T, s *natstest.Server) {
					c := newStopCell(t.Context(), t, s, row, behavior.work)

					began := time.Now()
					close(c.proceed)
					stop(c)
					leaveErr := c.node.Leave(c.ctx)

					if len(c.ended) == 0 {
						t.Fatalf("Leave has returned %v, and the function is still running", leaveErr)
					}
					if got := (<-c.ended).Sub(began).Round(100 * time.Millisecond); got != behavior.takes {
						t.Errorf("the function has returned after %v, want %v", got, behavior.takes)
					}
					natstest.AwaitWithin(t, time.Second, "the return of the call", c.returned)
					if !behavior.unfinished {
						natstest.Check(t, leaveErr)
					}
					c.checkUnfinished(behavior.unfinished)
				})
			}
		}
	}
}

func TestStoppingCallAcceptsNothingNew(t *testing.T) {
	natstest.Medium(t)
	for _, row := range stopRows {
		if row.send == nil {
			continue
		}
		natstest.RunBubble(t, row.name, func(t *testing.T, s *natstest.Server) {
			c := newStopCell(t.Context(), t, s, row, func(context.Context) error { return nil })

			c.cancel()
			time.Sleep(time.Second)
			c.pending.Go(func() { _ = row.send(t.Context(), c.client) })
			time.Sleep(time.Second)
			close(c.proceed)
			<-c.returned

			if got := c.calls.Load(); got != 1 {
				t.Errorf("the function was called %d times, want only the call from before the stop", got)
			}
		})
	}
}

func TestDeadlineOfACallActsAtOnce(t *testing.T) {
	natstest.Medium(t)
	for _, row := range stopRows {
		if strings.HasPrefix(row.name, "balance.Join") { // its context limits only the join
			continue
		}
		natstest.RunBubble(t, row.name, func(t *testing.T, s *natstest.Server) {
			ctx := natstest.Within(t, 15*time.Second)
			c := newStopCell(ctx, t, s, row, stopBehaviors["gives up with nil"].work)
			close(c.proceed)

			deadline, _ := ctx.Deadline()
			if late := natstest.Await(t, "the function's return", c.ended).Sub(deadline); late != 0 {
				t.Errorf("the function was told %v after the deadline, want 0s", late)
			}
			<-c.returned
			_ = c.node.Leave(t.Context()) // it counts a confirmed message
			c.checkUnfinished(true)
		})
	}
}

func TestLostLeaseStopsAFinishingHandler(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		row := stopRow{run: runLeaderService, send: sendAnycast}
		c := newStopCell(t.Context(), t, s, row, stopBehaviors["gives up with nil"].work, func(cfg *fabric.Config) {
			cfg.FinishTimeout = time.Hour
		})
		close(c.proceed)

		c.cancel()
		c.link.Cut()
		term := natstest.Must(workElection(c.client).Campaign(t.Context()))(t)
		defer term.Resign(t.Context())

		if len(c.ended) == 0 {
			t.Error("the next leader has begun, and the handler of its predecessor is still running")
		}
	})
}

func TestStopContractIsComplete(t *testing.T) {
	natstest.Medium(t)
	var rows []string
	for _, row := range stopRows {
		rows = append(rows, row.name)
	}

	const endless = "its function never ends by itself, so it is told at once"
	exemptions := map[string]string{
		"election.Election.Lead":       endless,
		"balance.RunStatic":            endless,
		"consume.Consumer.HandleState": "it is Handle with a wrapped handler",
	}
	runsWork := func(param string) bool {
		return strings.HasPrefix(param, "func(") && strings.Contains(param, "context.Context") || strings.HasSuffix(param, "Handler")
	}
	checkTableIsComplete(t, publicFuncs(t), "stopRows", rows, exemptions, func(f publicFunc) bool {
		hasHandlerInConfig := f.name == "balance.Join"
		return f.takesContext() && slices.ContainsFunc(f.params, runsWork) || hasHandlerInConfig
	})
}

// A stopCell is a node a that runs one piece of work, and a client.
type stopCell struct {
	t            *testing.T
	server       *natstest.Server
	row          stopRow
	node, client *fabric.Node
	link         *natstest.Link // of node

	ctx      context.Context // that of the call
	cancel   func()
	proceed  chan struct{}  // the function begins its behavior when it is closed
	ended    chan time.Time // when the first call of the function has returned
	returned chan struct{}  // closed when the row's call has returned
	sent     chan error     // the result of the row's send
	calls    atomic.Int64
	pending  sync.WaitGroup
}

// newStopCell returns when the row's function has been called.
func newStopCell(ctx context.Context, t *testing.T, s *natstest.Server, row stopRow, work workFunc, tune ...func(*fabric.Config)) *stopCell {
	c := &stopCell{
		t: t, server: s, row: row, link: s.Link(),
		proceed: make(chan struct{}), ended: make(chan time.Time, 1), returned: make(chan struct{}), sent: make(chan error, 1),
	}
	t.Cleanup(c.pending.Wait)
	c.client = c.join("client")
	c.node = c.join("a", append(tune, func(cfg *fabric.Config) { cfg.NATS = c.link.Options() })...)
	c.ctx, c.cancel = context.WithCancel(ctx)

	started := make(chan struct{})
	c.pending.Go(func() {
		defer close(c.returned)
		err := row.run(c.ctx, c.node, func(ctx context.Context) error {
			if c.calls.Add(1) > 1 {
				return nil
			}
			close(started)
			<-c.proceed
			defer func() { c.ended <- time.Now() }()
			return work(ctx)
		})
		if c.calls.Load() == 0 {
			t.Errorf("the call has returned %v before its work began", err)
		}
	})
	if row.send != nil {
		time.Sleep(2 * time.Second)
		sending := natstest.Within(t, time.Minute)
		c.pending.Go(func() { c.sent <- row.send(sending, c.client) })
	}
	natstest.Await(t, "the start of the work", started)
	time.Sleep(100 * time.Millisecond)
	return c
}

// join allows a durable message one attempt, so that it is repeated only if the stop has used none.
func (c *stopCell) join(pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	cfg := fabric.Config{Cluster: "c", PID: pid, NATS: c.server.Link().Options(), Lease: callbackLease, Logger: natstest.Logger(c.t, string(pid))}
	if pid == "a" && strings.HasSuffix(c.row.name, "Durable") {
		cfg.Mailbox = fabric.Mailbox{On: true, Attempts: 1}
	}
	for _, f := range tune {
		f(&cfg)
	}

	node := natstest.Must(fabric.Join(c.t.Context(), cfg))(c.t)
	c.t.Cleanup(func() { _ = node.Leave(c.t.Context()) }) // it may be cut off
	return node
}

func (c *stopCell) checkUnfinished(want bool) {
	c.t.Helper()
	if c.row.isUnfinished == nil {
		return
	}
	if got := c.row.isUnfinished(c); got != want {
		c.t.Errorf("the work counts as unfinished: %t, want %t", got, want)
	}
}
