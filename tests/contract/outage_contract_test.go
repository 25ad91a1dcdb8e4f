package contract

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// A callResult is what a caller can learn from the error of a call.
type callResult string

const (
	succeeds     callResult = "success"
	disconnected callResult = "ErrDisconnected"
	namesOutage  callResult = "the outage named, without ErrDisconnected"
	logsOutage   callResult = "a sentinel, with the outage logged"
	cannotDial   callResult = "ErrConnect"
	wrapsContext callResult = "the context's error, perhaps wrapped"
	isContext    callResult = "the context's error itself"
	isDraining   callResult = "ErrDraining"
)

// A callContract has the results of a call in the four situations of TestOutageContract.
type callContract struct{ downBefore, downDuring, endedContext, draining callResult }

const (
	outageCallTimeout = 4 * time.Second
	outageLease       = 20 * time.Second // it outlasts the call
	outageRoundTrip   = time.Millisecond // without it, a reply could win the race with an ended context
	outageText        = "NATS is unreachable"
)

// TestOutageContract checks "Calls behave alike in an outage" of the guarantees for every public call.
func TestOutageContract(t *testing.T) {
	natstest.Gate(t)
	for _, row := range outageRows {
		for _, situation := range []struct {
			name  string
			begin func(*outageCell) context.Context
			want  callResult
		}{
			{"down before", (*outageCell).downBefore, row.want.downBefore},
			{"down during", (*outageCell).downDuring, row.want.downDuring},
			{"ended context", (*outageCell).endedContext, row.want.endedContext},
			{"draining", (*outageCell).draining, row.want.draining},
		} {
			natstest.RunBubble(t, row.name+"/"+situation.name, func(t *testing.T, s *natstest.Server) {
				c := newOutageCell(t, s, situation.begin)
				err := row.call(c)
				got := c.classify(err)
				if got == isContext && situation.want == wrapsContext {
					got = wrapsContext
				}
				if got != situation.want {
					t.Errorf("got %s (%v), want %s", got, err, situation.want)
				}
				if took := time.Since(c.began); took > outageCallTimeout+time.Second+outageCleanupTimes[row.name] {
					t.Errorf("the call took %v with a timeout of %v", took, outageCallTimeout)
				}
			})
		}
	}
}

// An outageCell is one cell of TestOutageContract. The node a makes the call, and b stays healthy.
type outageCell struct {
	t      *testing.T
	server *natstest.Server
	link   *natstest.Link // of a
	a, b   *fabric.Node
	logged atomic.Bool // a has logged that a call failed in an outage
	sent   sendTimes   // on link

	situation func(*outageCell) context.Context
	began     time.Time
}

func newOutageCell(t *testing.T, s *natstest.Server, situation func(*outageCell) context.Context) *outageCell {
	c := &outageCell{t: t, server: s, link: s.Link(), situation: situation}
	c.b = natstest.Must(c.join(t.Context(), c.config("b", s.Link())))(t)

	c.link.Delay(outageRoundTrip)
	cfg := c.config("a", c.link)
	cfg.Logger = natstest.OnLog(func(r slog.Record) {
		if strings.Contains(r.Message, "failed because "+outageText) {
			c.logged.Store(true)
		}
	})
	c.a = natstest.Must(c.join(t.Context(), cfg))(t)
	c.background(func(ctx context.Context) { c.b.Handle(ctx, 1, answerAfter(0)) })
	return c
}

func (c *outageCell) config(pid fabric.PID, link *natstest.Link) fabric.Config {
	options := link.Options()
	if link == c.link {
		options = append(options, nats.InProcessServer(link.Tap(c.sent.record)))
	}
	return fabric.Config{Cluster: "c", PID: pid, Lease: outageLease, NATS: options}
}

func (c *outageCell) join(ctx context.Context, cfg fabric.Config) (*fabric.Node, error) {
	n, err := fabric.Join(ctx, cfg)
	if err == nil {
		c.t.Cleanup(func() { n.Leave(c.t.Context()) })
	}
	return n, err
}

// background runs f until the test ends, and lets it start.
func (c *outageCell) background(f func(context.Context)) {
	done := natstest.Go(func() bool { f(c.t.Context()); return true })
	c.t.Cleanup(func() { <-done })
	time.Sleep(100 * time.Millisecond)
}

// begin brings about the cell's situation, and returns the context for the call. A row calls it
// after it has set up what the call needs.
func (c *outageCell) begin() context.Context {
	ctx := c.situation(c)
	c.began = time.Now()
	return ctx
}

func (c *outageCell) downBefore() context.Context {
	c.link.Sever()
	time.Sleep(100 * time.Millisecond)
	return natstest.Within(c.t, outageCallTimeout)
}

// downDuring lets the server get the first request, but not reply.
func (c *outageCell) downDuring() context.Context {
	c.link.CutReplies()
	time.AfterFunc(100*time.Millisecond, c.link.Sever)
	return natstest.Within(c.t, outageCallTimeout)
}

func (c *outageCell) endedContext() context.Context {
	c.link.DelayHandshake(outageRoundTrip) // otherwise a new connection could win the race too
	ctx, cancel := context.WithCancel(c.t.Context())
	cancel()
	return ctx
}

// draining starts a Drain that waits for an open stream.
func (c *outageCell) draining() context.Context {
	natstest.Must(c.a.OpenStream(c.t.Context(), "b", "", -1))(c.t)
	c.background(func(ctx context.Context) { c.a.Drain(ctx) })
	return natstest.Within(c.t, outageCallTimeout)
}

func (c *outageCell) classify(err error) callResult {
	switch {
	case err == nil:
		return succeeds
	case errors.Unwrap(err) == nil && c.logged.Load():
		return logsOutage
	case strings.Contains(err.Error(), "buffer limit"):
		return "a misleading text"
	case errors.Is(err, fabric.ErrDisconnected):
		return disconnected
	case strings.Contains(err.Error(), outageText):
		return namesOutage
	case errors.Is(err, fabric.ErrDraining):
		return isDraining
	case errors.Is(err, fabric.ErrConnect):
		return cannotDial
	case err == context.DeadlineExceeded, err == context.Canceled:
		return isContext
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return wrapsContext
	}
	return "another error"
}

// outageExemptions are the calls, or packages of calls, that take a context and need no row.
var outageExemptions = map[string]string{
	"embedded":          "it is the server",
	"election/fence":    "it does not use NATS",
	"fabric/middleware": "it passes on the calls of a node, and their errors",
	"fabric/typed":      "it passes on the calls of a node, and their errors",
	"fabric/classic":    "its Open and Close are Join and Leave",
	"status/probe":      "it does not block",
	"status/web":        "it does not block",
	"fabric.Held":       "it does not block",
	"balance.Static":    "it does not use NATS",
	"balance.RunStatic": "it does not use NATS",

	"consume.Consumer.HandleState": "it is Handle with a wrapped handler",
}

func TestOutageContractIsComplete(t *testing.T) {
	natstest.Gate(t)
	var rows []string
	for _, row := range outageRows {
		rows = append(rows, row.name)
	}
	checkTableIsComplete(t, publicFuncs(t), "outageRows", rows, outageExemptions, func(f publicFunc) bool { return f.takesContext() && !f.isField })
}

func TestDoWaitsForReleaseOnlyWhileConnected(t *testing.T) {
	for name, tt := range map[string]struct {
		fault func(*natstest.Link)
		want  time.Duration
	}{
		"slow server": {(*natstest.Link).Cut, 1500 * time.Millisecond},
		"outage":      {(*natstest.Link).Sever, time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newOutageCell(t, s, nil)
			began := time.Now()
			err := workLocker(c.a).Do(natstest.Within(t, time.Second), "work", func(context.Context, *lock.Lock) error {
				tt.fault(c.link)
				time.AfterFunc(1500*time.Millisecond, c.link.Heal)
				return errWorkFailed
			})
			if took := time.Since(began).Truncate(time.Second / 2); err != errWorkFailed || took != tt.want {
				t.Errorf("Do = %v after %v, want %v after %v", err, took, errWorkFailed, tt.want)
			}
			natstest.Must(workLocker(c.b).Acquire(natstest.Within(t, 5*time.Second), "work"))(t)
		})
	}
}

// Callers retry on ErrDisconnected, so the failed Join must not be in the way.
func TestGroupJoinCanBeRetriedInOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newOutageCell(t, s, (*outageCell).downDuring)
		if _, err := balance.Join(c.begin(), c.a, outageGroup); !errors.Is(err, fabric.ErrDisconnected) {
			t.Fatalf("Join = %v, want ErrDisconnected", err)
		}
		time.AfterFunc(time.Second, c.link.Heal)
		natstest.Must(balance.Join(natstest.Within(t, time.Minute), c.a, outageGroup))(t)
	})
}
