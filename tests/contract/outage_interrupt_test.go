package contract

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

const (
	// undisturbedTimeout is enough for every call that returns by itself on a healthy fabric.
	undisturbedTimeout = 500 * time.Millisecond
	// settleDelay is how long a node gets to finish or undo an interrupted call. It is far less
	// than outageLease, so nothing becomes free merely because it has expired.
	settleDelay = 3 * time.Second
)

// TestInterruptedCalls checks "An interrupted call says what it may have done" of the guarantees.
// It gives each public call a deadline at every half round trip of its exchange with the server.
func TestInterruptedCalls(t *testing.T) {
	natstest.Gate(t)
	interruptAllCalls(t, func(t *testing.T, after time.Duration) context.Context { return natstest.Within(t, after) })
}

// TestCanceledCalls does the same with a context that has a cause, as that of a term has.
func TestCanceledCalls(t *testing.T) {
	natstest.Slow(t)
	interruptAllCalls(t, func(t *testing.T, after time.Duration) context.Context {
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(after, func() { cancel(errors.New("the caller has stopped")) })
		return ctx
	})
}

// An interruption returns a context that ends after the given time.
type interruption func(t *testing.T, after time.Duration) context.Context

func interruptAllCalls(t *testing.T, interrupt interruption) {
	for _, row := range outageRows {
		t.Run(row.name, func(t *testing.T) {
			undisturbed := runInterrupted(t, row, interrupt, undisturbedTimeout)
			for _, after := range undisturbed.halfRoundTrips {
				got := runInterrupted(t, row, interrupt, after)
				if wrong := errors.Join(got.checkError(row), got.checkState(row, undisturbed)); wrong != nil {
					t.Errorf("interrupted after %v with the error %q: %v", after, fmt.Sprint(got.err), wrong)
				}
			}
		})
	}
}

// An interruptedCall is the result of one run of a row.
type interruptedCall struct {
	err            error
	ctxErr, cause  error    // of the context, when the call returned
	before, after  []string // the state of the fabric
	halfRoundTrips []time.Duration
}

func runInterrupted(t *testing.T, row outageRow, interrupt interruption, after time.Duration) (result interruptedCall) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var ctx context.Context
		c := newOutageCell(t, s, func(c *outageCell) context.Context {
			time.Sleep(200 * time.Millisecond) // for the views that the row's setup has caused
			result.before = c.state()
			ctx = interrupt(t, after)
			return ctx
		})

		result.err = row.call(c)
		result.ctxErr, result.cause = ctx.Err(), context.Cause(ctx)
		result.halfRoundTrips = c.sent.halfRoundTripsSince(c.began)
		if late := time.Since(c.began) - after; late > time.Second {
			t.Errorf("the call returned %v after its context had ended, at %v", late, after)
		}

		time.Sleep(settleDelay)
		result.after = c.state()
		if c.a.Context().Err() == nil {
			// Leave waits for everything that the call has begun and not ended.
			natstest.Check(t, c.a.Leave(natstest.Within(t, settleDelay)))
		}
	})
	return result
}

func (c interruptedCall) checkError(row outageRow) error {
	unknown := errors.Is(c.err, fabric.ErrUnknownOutcome)
	unwrapped := slices.Contains(returnUnwrapped, row.name) && c.err == c.cause
	beforeWrite := c.isDrainError() || errors.Is(c.err, fabric.ErrConnect)
	interruptedWrite := row.writes() && !unwrapped && !beforeWrite

	switch {
	case c.err == nil:
		return nil
	case c.ctxErr == nil:
		return errors.New("the context had not ended yet")
	case !errors.Is(c.err, c.ctxErr) && !errors.Is(c.err, c.cause):
		return errors.New("it does not match the error of the context")
	case errors.Is(c.err, fabric.ErrDisconnected):
		return errors.New("it matches ErrDisconnected")
	case row.hasNoEffect() && unknown:
		return errors.New("it matches ErrUnknownOutcome, although the call has no effect")
	case interruptedWrite && (!unknown || !errors.Is(c.err, c.ctxErr)):
		return errors.New("it does not match both ErrUnknownOutcome and ctx.Err()")
	}
	return nil
}

func (c interruptedCall) checkState(row outageRow, undisturbed interruptedCall) error {
	allowed := [][]string{c.before}
	switch {
	case c.err == nil, c.isDrainError(), slices.Contains(finishedInBackground, row.name):
		allowed = [][]string{undisturbed.after}
	case row.writes():
		allowed = append(allowed, undisturbed.after)
	}

	if !slices.ContainsFunc(allowed, func(state []string) bool { return slices.Equal(state, c.after) }) {
		return fmt.Errorf("it has left %q, want one of %q", c.after, allowed)
	}
	return nil
}

// finishedInBackground has the calls of "What a node gives up becomes free".
var finishedInBackground = []string{
	"election.Term.Resign", "lock.Lock.Release", "balance.Group.Leave", "consume.Consumer.Leave", "consume.Consumer.Handle",
}

// returnUnwrapped has the writes that may return the cause of their context itself. Programs may
// compare that with ==, so it cannot match anything else.
var returnUnwrapped = []string{
	"fabric.Node.SetMeta", "fabric.Node.SetMetaKey", "fabric.Node.DeleteMetaKey",
	"election.Election.AskRun", "balance.Group.Drain", "consume.Consumer.Handle",
}

// isDrainError reports whether Drain has stopped waiting for messages. It leaves nevertheless.
func (c interruptedCall) isDrainError() bool {
	_, ok := errors.AsType[*fabric.DrainError](c.err)
	return ok
}

// hasNoEffect reports whether the call only reads or waits. A job also stores that its run has begun.
func (r outageRow) hasNoEffect() bool {
	isJob := slices.Contains([]string{"election.Election.Once", "election.Election.OnceAt", "election.Election.RunNow"}, r.name)
	return !isJob && !slices.Contains(writeAfterRead, r.name) && (r.want == readCall || r.want == readCall.waiting())
}

// writes reports whether the call stores something. A request does not.
func (r outageRow) writes() bool {
	switch r.name {
	case "fabric.Join", "fabric.Node.JetStream", "fabric.OutStream.AwaitAccept":
		return false
	}
	return r.want == dialCall || r.want == metaCall || r.want.downDuring == namesOutage && r.want != requestCall
}

// state lists who is a member, and who holds or waits for what, as the healthy node sees it.
func (c *outageCell) state() (state []string) {
	f := natstest.Must(status.Read(c.t.Context(), status.Config{Node: c.b}))(c.t)
	add := func(format string, args ...any) { state = append(state, fmt.Sprintf(format, args...)) }

	for _, m := range f.Members {
		add("member %s", m.PID)
	}
	for _, e := range f.Elections {
		if e.PID != "" {
			add("leader %s", e.PID)
		}
	}
	for _, l := range f.Locks.Busiest {
		add("lock with %d holders and %d waiters", l.Held, l.Waiting)
	}
	for _, g := range f.Groups {
		for _, m := range g.Members {
			add("group member %s with %d", m.PID, m.Count)
		}
	}
	return state
}

// sendTimes records when a client writes to its connections.
type sendTimes struct {
	mu    sync.Mutex
	times []time.Time
}

func (s *sendTimes) record([]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.times = append(s.times, time.Now())
}

// halfRoundTripsSince returns the times since start, and until now, at which a request was halfway,
// its reply arrived, or half a round trip had passed since. That leaves out only idle time.
func (s *sendTimes) halfRoundTripsSince(start time.Time) []time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	const half = outageRoundTrip / 2
	offsets := []time.Duration{half}
	for _, at := range s.times {
		if sent := at.Sub(start); sent >= 0 {
			offsets = append(offsets, sent+half, sent+2*half, sent+3*half)
		}
	}

	offsets = slices.DeleteFunc(offsets, func(d time.Duration) bool { return d > min(time.Since(start), undisturbedTimeout) })
	slices.Sort(offsets)
	return slices.Compact(offsets)
}
