package election_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A candidate has lost its session, and goes on under another incarnation. It keeps its place among the
// candidates of other priorities.
func TestRejoinedCandidateKeepsItsRank(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		b, link := joinLink(t, s, "b")
		terms := campaignInBackground(t, electionWithPriority(t, b, 2, false))
		time.Sleep(time.Second)
		low := campaignInBackground(t, electionWithPriority(t, join(t, s, "c"), 1, false))
		time.Sleep(time.Second)
		for range 2 {
			before := b.Incarnation()
			link.Cut()
			time.Sleep(3 * ttl)
			link.Heal()
			time.Sleep(20 * time.Second)
			if b.Incarnation() == before {
				t.Fatal("b kept its session: the test shows nothing")
			}
		}
		l, err := term.Transfer(within(t, time.Second), "")
		if err != nil || l.PID != fabric.PID("b") {
			t.Errorf("Transfer to the first = %+v, %v; want b", l, err)
		}
		resign(t, <-terms)
		resign(t, <-low)
	})
}

// Evidence that is wrong takes a candidate out of the members' view for a while. Another candidate comes
// meanwhile. The first one keeps its place.
func TestWronglySuspectedCandidateKeepsItsRank(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		term := campaign(t, electionWithGrace(t, a, 0))
		b, link := joinLink(t, s, "b")
		terms := campaignInBackground(t, electionWithPriority(t, b, 2, false))
		c := join(t, s, "c")
		time.Sleep(20 * time.Second)
		before := b.Incarnation()
		link.Sever()
		time.Sleep(20 * time.Millisecond) // until the server knows
		natstest.Check(t, a.Send(within(t, time.Minute), "b", nil))
		time.Sleep(time.Second)
		if n := len(a.View().Members); n != 2 {
			t.Fatalf("a sees %d members, want b to be missed", n)
		}
		low := campaignInBackground(t, electionWithPriority(t, c, 1, false))
		time.Sleep(500 * time.Millisecond)
		link.Heal()
		time.Sleep(30 * time.Second)
		if n := len(a.View().Members); n != 3 || b.Incarnation() != before {
			t.Fatalf("a sees %d members, want b to be back, under the same incarnation", n)
		}
		l, err := term.Transfer(within(t, time.Second), "")
		if err != nil || l.PID != "b" {
			t.Errorf("Transfer to the first = %+v, %v; want b", l, err)
		}
		resign(t, <-terms)
		resign(t, <-low)
	})
}

// handOverToDisconnected makes the leader a hand over to b, which is disconnected and has stopped
// campaigning.
func handOverToDisconnected(t *testing.T, s *natstest.Server) (b *election.Election, link *natstest.Link) {
	t.Helper()
	term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
	n, link := joinLink(t, s, "b")
	b = electionWithGrace(t, n, 0)
	ctx, stop := context.WithCancel(t.Context())
	ended := natstest.Go(func() error { _, err := b.Campaign(ctx); return err })
	time.Sleep(time.Second)
	link.Cut()
	if _, err := term.Transfer(within(t, 100*time.Millisecond), "b"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Transfer to one that is cut off = %v, want that nobody leads yet", err)
	}
	stop()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("Campaign = %v, want its context's cause", err)
	}
	return b, link
}

// The leader has handed over to a process that is gone. Nobody leads, so Try gets the claim.
func TestTryAfterAHandOverThatNobodyTook(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, link := handOverToDisconnected(t, s)
		link.Heal()
		c := electionWithGrace(t, join(t, s, "c"), 0)
		if _, err := c.Leader(t.Context()); !errors.Is(err, election.ErrNoLeader) {
			t.Errorf("Leader = %v, want ErrNoLeader", err)
		}
		for n := range 2 {
			began := time.Now()
			term, err := c.Try(within(t, 10*time.Second))
			if err != nil {
				t.Fatalf("Try = %v, want to lead after the second that b has", err)
			}
			if took := time.Since(began); n == 0 && took < 900*time.Millisecond || took > 1100*time.Millisecond {
				t.Errorf("Try %d took %v, want the second that b has at first", n, took)
			}
			resign(t, term)
		}
	})
}

// The leader has handed over to a process that comes within its second, and calls Try. Another process calls
// Try, too.
func TestTryDuringAHandOver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, link := handOverToDisconnected(t, s)
		c := electionWithGrace(t, join(t, s, "c"), 0)
		tried := natstest.Go(func() error { _, err := c.Try(within(t, 10*time.Second)); return err })
		time.Sleep(500 * time.Millisecond)
		link.Heal()
		began := time.Now()
		term, err := b.Try(within(t, 10*time.Second))
		if took := time.Since(began); err != nil || took > 100*time.Millisecond {
			t.Fatalf("Try of whom it was handed over to = %v after %v, want to lead at once", err, took)
		}
		if err := <-tried; !errors.Is(err, election.ErrTaken) {
			t.Errorf("Try of another = %v, want ErrTaken", err)
		}
		resign(t, term)
	})
}

// The leader was killed, and nobody was there to end its lease. A process that only tries must do that itself.
func TestTryAfterCrashOfOnlyMember(t *testing.T) {
	for _, later := range []time.Duration{2 * ttl, 10 * time.Minute} {
		natstest.RunBubble(t, later.String(), func(t *testing.T, s *natstest.Server) {
			a, link := joinLink(t, s, "a")
			natstest.Must(electionWithPriority(t, a, 0, false).Try(within(t, time.Second)))(t)
			crash(a, link)
			time.Sleep(later)
			b := electionWithPriority(t, join(t, s, "b"), 0, false)
			if _, err := b.Try(within(t, time.Second)); !errors.Is(err, election.ErrTaken) {
				t.Errorf("Try for less than the lease = %v, want ErrTaken", err)
			}
			resign(t, natstest.Must(b.Try(within(t, 2*ttl)))(t))
		})
	}
}

// Try neither waits for a leader nor preempts it, because a process that tries may not want to lead afterwards.
func TestTryDoesNotPreempt(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term := natstest.Must(electionWithPriority(t, join(t, s, "a"), 1, false).Try(within(t, time.Second)))(t)
		b := electionWithPriority(t, join(t, s, "b"), 2, true)
		for range 3 {
			if _, err := b.Try(within(t, time.Second)); !errors.Is(err, election.ErrTaken) {
				t.Errorf("Try beside a leader = %v, want ErrTaken", err)
			}
			time.Sleep(time.Second)
		}
		if !term.Valid() {
			t.Fatalf("the term ended for a Try: %v", context.Cause(term.Context()))
		}
		// If the same node campaigns, it does ask the leader.
		next := campaignInBackground(t, b)
		<-term.Context().Done()
		resign(t, term)
		resign(t, <-next)
		resign(t, natstest.Must(b.Try(within(t, time.Second)))(t)) // nobody leads
	})
}
