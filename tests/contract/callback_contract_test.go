package contract

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// TestCallbackContract checks "Your work gets time to finish" of the guarantees for every kind of callback, in every
// situation. In each cell the node a runs the work, and the node b waits to be its successor.
func TestCallbackContract(t *testing.T) {
	natstest.Gate(t)
	movable := func(col callbackColumn) bool { return col.move != nil }
	awaited := func(col callbackColumn) bool { return !col.leaveStops }
	for _, row := range []struct {
		name    string
		check   func(*callbackCell)
		applies func(callbackColumn) bool // nil: to all
	}{
		{"signal", func(c *callbackCell) { c.signal(); c.checkTimeToFinish(true) }, nil},
		{"move", (*callbackCell).checkMove, movable},
		{"Leave", (*callbackCell).checkLeave, nil},
		{"Leave gives up", (*callbackCell).checkLeaveGivesUp, nil},
		{"Drain cancels in the end", (*callbackCell).checkDrainCancels, nil},
		{"Drain lets it finish", (*callbackCell).checkDrainWaits, func(col callbackColumn) bool { return col.drainWaits }},
		{"sends and locks during Leave", func(c *callbackCell) { c.checkMayUseNode(c.a.Leave) }, awaited},
		{"sends and locks during Drain", func(c *callbackCell) { c.checkMayUseNode(c.a.Drain) }, awaited},
		{"lost while running", (*callbackCell).checkLoss, nil},
		{"lost after a signal", func(c *callbackCell) { c.signal(); c.checkLoss() }, nil},
		{"lost during a move", func(c *callbackCell) { c.move(); c.checkLoss() }, movable},
		{"lost during Leave", func(c *callbackCell) { c.stopNode(c.a.Leave, time.Hour); c.checkLoss() }, awaited},
		{"lost during Drain", func(c *callbackCell) { c.stopNode(c.a.Drain, time.Hour); c.checkLoss() }, awaited},
		{"hangs after a loss", (*callbackCell).checkHung, func(col callbackColumn) bool { return col.name != "Campaign" }},
		{"hangs after a signal", func(c *callbackCell) { c.signal(); c.checkOverdue() }, awaited},
		{"hangs during a move", func(c *callbackCell) { c.move(); c.checkOverdue() }, func(col callbackColumn) bool { return movable(col) && !col.moveIsSilent }},
		{"hangs during Leave", func(c *callbackCell) { c.stopNode(c.a.Leave, time.Hour); c.checkOverdue() }, awaited},
		{"late batch", (*callbackCell).checkLateBatch, func(col callbackColumn) bool { return col.hasOutput }},
		{"returns in an outage", (*callbackCell).checkOutageIsNoHang, nil},
		{"error", (*callbackCell).checkError, func(col callbackColumn) bool { return col.returnsError || col.logsError }},
		{"panic", (*callbackCell).checkPanic, func(col callbackColumn) bool { return col.survivesAPanic }},
	} {
		t.Run(row.name, func(t *testing.T) {
			for _, col := range callbackColumns {
				if col.hasOutput && row.name != "late batch" {
					continue
				}
				if (row.applies == nil || row.applies(col)) && (!col.onlyMoves || strings.Contains(row.name, "move")) {
					natstest.RunBubble(t, col.name, func(t *testing.T, s *natstest.Server) { row.check(newCallbackCell(t, s, col)) })
				}
			}
		})
	}
}

// callbackFinishTimeout is long enough for a lease to end while Drain still waits.
const callbackFinishTimeout = 20 * time.Second

// A callbackCell is one cell of TestCallbackContract. Its work on the node a runs until the test ends it.
type callbackCell struct {
	t      *testing.T
	server *natstest.Server
	col    callbackColumn
	a, b   *fabric.Node
	link   *natstest.Link // of a

	ctx       context.Context // that the work got
	cancel    func()          // cancels the context that the caller on a has passed
	end       chan func() error
	result    <-chan error   // of col.run on a
	successor chan time.Time // when the work started again
	logged    atomic.Bool    // the logger of a has got errWorkFailed
	pending   sync.WaitGroup

	overdueLogs atomic.Int64 // how often a has logged overdue work
}

var errWorkFailed = errors.New("the database is down")

// newCallbackCell returns when the work runs on a, and b waits for it.
func newCallbackCell(t *testing.T, s *natstest.Server, col callbackColumn) *callbackCell {
	c := &callbackCell{t: t, server: s, col: col, link: s.Link(), end: make(chan func() error), successor: make(chan time.Time, 1)}
	t.Cleanup(c.pending.Wait)
	c.b = c.join("b", s.Link(), nil) // first, so that it coordinates the fabric
	c.a = c.join("a", c.link, natstest.OnLog(func(r slog.Record) {
		if strings.Contains(r.Message, "restart this process") {
			c.overdueLogs.Add(1)
		}
		for attr := range r.Attrs {
			if strings.Contains(attr.String(), errWorkFailed.Error()) {
				c.logged.Store(true)
			}
		}
	}))

	ctx, cancel := context.WithCancel(t.Context())
	started, result := make(chan context.Context, 1), make(chan error, 1)
	c.cancel, c.result = cancel, result
	var calls atomic.Int64
	c.pending.Go(func() {
		defer func() {
			if r := recover(); r != nil {
				result <- fmt.Errorf("recovered: %v", r)
			}
		}()
		result <- col.run(ctx, c.a, func(ctx context.Context) error {
			if calls.Add(1) == 1 {
				started <- ctx
			} else { // after a move, a may get the work again
				offer(c.successor, time.Now())
			}
			select {
			case last := <-c.end:
				return last()
			case <-t.Context().Done():
				return errors.New("the test is over")
			}
		})
	})
	c.ctx = natstest.Await(t, "the start of the work", started)
	c.pending.Go(func() {
		_ = col.run(t.Context(), c.b, func(ctx context.Context) error {
			offer(c.successor, time.Now())
			<-ctx.Done()
			return ctx.Err()
		})
	})
	time.Sleep(time.Second)
	c.checkRunning("at first", false)
	return c
}

func (c *callbackCell) join(pid fabric.PID, link *natstest.Link, logger *slog.Logger) *fabric.Node {
	n := natstest.Must(fabric.Join(c.t.Context(), fabric.Config{
		Cluster: "c", PID: pid, NATS: link.Options(), Lease: callbackLease, FinishTimeout: callbackFinishTimeout, Logger: logger,
	}))(c.t)
	c.t.Cleanup(func() { _ = n.Leave(c.t.Context()) }) // it may be cut off
	return n
}

// offer sends v, unless ch is full.
func offer[T any](ch chan<- T, v T) {
	select {
	case ch <- v:
	default:
	}
}

func (c *callbackCell) signal() {
	c.cancel()
	time.Sleep(time.Second)
}

// move begins to move the work, and returns a second later.
func (c *callbackCell) move() <-chan error {
	operator, result := c.join("operator", c.server.Link(), nil), make(chan error, 1)
	c.pending.Go(func() { result <- c.col.move(c.t.Context(), operator) })
	time.Sleep(time.Second)
	return result
}

func (c *callbackCell) checkMove() {
	moved := c.move()
	c.checkTimeToFinish(!c.col.moveIsSilent)
	natstest.Check(c.t, natstest.Await(c.t, "the move", moved))
}

// stopNode calls Leave or Drain in the background, and returns a second later.
func (c *callbackCell) stopNode(stop func(context.Context) error, timeout time.Duration) <-chan error {
	ctx, result := natstest.Within(c.t, timeout), make(chan error, 1)
	c.pending.Go(func() { result <- stop(ctx) })
	time.Sleep(time.Second)
	return result
}

// finish makes the work return err.
func (c *callbackCell) finish(err error) { c.end <- func() error { return err } }

// checkRunning checks that the work may continue, and whether it was asked to finish.
func (c *callbackCell) checkRunning(when string, asked bool) {
	c.t.Helper()
	if got, stop := context.Cause(c.ctx), context.Cause(fabric.Held(c.ctx)); (got != nil) != asked || stop != nil || len(c.successor) > 0 {
		c.t.Fatalf("%s: the context has the cause %v, Held %v, and %d successors run; want canceled = %t, Held active, and none",
			when, got, stop, len(c.successor), asked)
	}
}

// checkTimeToFinish checks that the work keeps its lease for longer than a command may take to stop, and that the
// successor starts when it has returned.
func (c *callbackCell) checkTimeToFinish(asked bool) {
	c.t.Helper()
	c.checkRunning("after the request", asked && !c.col.lingers)
	time.Sleep(25 * time.Second)
	c.checkRunning("25 s later", asked)
	for _, p := range natstest.Must(status.Read(c.t.Context(), status.Config{Node: c.b}))(c.t).Problems {
		if p.Code != status.CodeJobOverrunning { // the job of Each is due every few seconds
			c.t.Errorf("while the work finishes, status has the problem %s: %s", p.Code, p.Text)
		}
	}
	c.finish(context.Canceled)
	natstest.AwaitWithin(c.t, 3*time.Second, "the successor", c.successor)
}

// checkStoppedInTime waits for the successor, and checks that Held has ended a grace period before.
func (c *callbackCell) checkStoppedInTime(action func()) {
	c.t.Helper()
	stopped := make(chan time.Time, 1)
	context.AfterFunc(fabric.Held(c.ctx), func() { stopped <- time.Now() })
	action()
	began := natstest.AwaitWithin(c.t, 3*callbackLease, "the successor", c.successor)
	select {
	case at := <-stopped:
		if got := began.Sub(at); got < callbackGrace || c.ctx.Err() == nil {
			c.t.Errorf("Held ended %v before the successor started, and the context has the error %v; want at least %v, and an error", got, c.ctx.Err(), callbackGrace)
		}
	default:
		c.t.Error("the successor has started, and Held has not ended")
	}
}

func (c *callbackCell) checkLoss() {
	c.checkRunning("before the loss", c.ctx.Err() != nil)
	c.checkStoppedInTime(c.link.Cut)
	if cause := context.Cause(fabric.Held(c.ctx)); !errors.Is(cause, fabric.ErrLost) {
		c.t.Errorf("Held has the cause %v, want one that matches fabric.ErrLost", cause)
	}
}

func (c *callbackCell) checkLeave() {
	if c.col.leaveStops {
		c.checkStoppedInTime(func() { c.stopNode(c.a.Leave, time.Hour) })
		return
	}
	left := c.stopNode(c.a.Leave, time.Hour)
	c.checkTimeToFinish(true)
	natstest.Check(c.t, natstest.Await(c.t, "Leave", left))
}

func (c *callbackCell) checkLeaveGivesUp() {
	c.checkStoppedInTime(func() { c.stopNode(c.a.Leave, 3*time.Second) })
}

// checkDrainCancels drains a node whose work only waits for its context. Drain has a deadline, so that it may wait for
// only half of that time.
func (c *callbackCell) checkDrainCancels() {
	began := time.Now()
	canceled := natstest.Go(func() time.Duration { <-c.ctx.Done(); return time.Since(began) })
	drained := c.stopNode(c.a.Drain, 8*time.Second)
	want := time.Duration(0)
	if c.col.drainWaits || c.col.lingers {
		want = 4 * time.Second
	}
	if got := natstest.Await(c.t, "the cancellation", canceled); got.Round(time.Second) != want {
		c.t.Errorf("the context was canceled after %v, want %v", got, want)
	}
	if !c.col.leaveStops {
		c.checkRunning("after the cancellation", true)
	}
	c.finish(context.Canceled)
	natstest.Check(c.t, natstest.Await(c.t, "Drain", drained))
}

func (c *callbackCell) checkDrainWaits() {
	drained := c.stopNode(c.a.Drain, time.Hour)
	time.Sleep(callbackFinishTimeout - 2*time.Second)
	c.checkRunning("shortly before the timeout", false)
	if err := c.a.Send(c.t.Context(), "b", nil); !errors.Is(err, fabric.ErrDraining) {
		c.t.Errorf("a send outside the work: %v, want ErrDraining", err)
	}
	natstest.Check(c.t, c.a.Send(fabric.Held(c.ctx), "b", nil))
	c.finish(nil)
	natstest.Check(c.t, natstest.AwaitWithin(c.t, time.Second/2, "Drain", drained))
}

func (c *callbackCell) checkError() {
	c.finish(errWorkFailed)
	time.Sleep(time.Second)
	if c.col.logsError && !c.logged.Load() {
		c.t.Error("the node's logger has not got the error")
	}
	if c.col.returnsError {
		if err := natstest.Await(c.t, "the result", c.result); !errors.Is(err, errWorkFailed) {
			c.t.Errorf("the result is %v, want %v", err, errWorkFailed)
		}
	}
}

func (c *callbackCell) checkPanic() {
	c.end <- func() error { panic("boom") }
	if err := natstest.Await(c.t, "the result", c.result); !strings.HasPrefix(fmt.Sprint(err), "recovered: boom") {
		c.t.Errorf("the result is %v, want the panic", err)
	}
	natstest.AwaitWithin(c.t, 3*time.Second, "the successor", c.successor)
}
