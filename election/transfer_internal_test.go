package election

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The first reading may be old: if it shows an earlier leader, the term has not ended.
func TestTermEndIgnoresStaleLeader(t *testing.T) {
	now := Leader{PID: "a", Token: 7}
	for _, c := range []struct {
		l    Leader
		want bool
	}{
		{Leader{PID: "a", Token: 7}, false},
		{Leader{PID: "a", Token: 7, Suspected: true}, false},
		{Leader{PID: "b", Token: 5}, false},
		{Leader{PID: "a", Token: 5}, false},
		{Leader{PID: "b", Token: 9}, true},
		{Leader{PID: "a", Token: 9}, true},
		{Leader{}, true},
		{Leader{Successor: "b"}, true},
	} {
		if got := now.endedBefore(c.l); got != c.want {
			t.Errorf("term %d is over with %+v: %t, want %t", now.Token, c.l, got, c.want)
		}
	}
}

// A leader on the same node refuses at once, so a refusal is always ready when the context ends.
func TestRefusedStepDownEndsWithItsContext(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const timeout = 70 * time.Millisecond // between two retries
		term := joinAndLead(t, s)
		earlier := Leader{PID: "a", Token: term.Token() - 1}
		never := func(Leader) bool { return false }

		began := time.Now()
		_, err := term.e.requestStepDown(natstest.Within(t, timeout), earlier, controlMsg{Op: opResign}, never)
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took != timeout {
			t.Errorf("the request returned %v after %v, want the context's error after %v", err, took, timeout)
		}
	})
}

// The context of a term ends a moment after its grant. A Transfer in between must not report a loss.
func TestTransferDuringResignIsNoLoss(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term, b := joinAndLead(t, s), joinElection(t, s, "b")
		time.Sleep(time.Second)
		term.queue.add("b", controlMsg{Op: opStand, Name: "x", Inc: b.node.Incarnation()})
		natstest.Check(t, term.grant.Release(t.Context()))
		late, cancel := context.WithTimeoutCause(t.Context(), time.Second, ErrResigned)
		defer cancel()
		resigning := &Term{e: term.e, grant: term.grant, queue: term.queue, ctx: late}

		if _, err := resigning.transfer(t.Context(), "b"); !errors.Is(err, ErrResigned) {
			t.Errorf("transfer = %v, want %v", err, ErrResigned)
		}
	})
}
