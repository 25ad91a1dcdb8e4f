package election_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A candidate has lost its session, and goes on under another incarnation. It keeps its place among the
// candidates of other priorities.
func TestCandidateThatRejoinedStands(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term := campaign(t, of(t, join(t, s, "a"), 0))
		b, link := joinLink(t, s, "b")
		terms := inBackground(t, ranked(t, b, 2, false))
		time.Sleep(time.Second)
		low := inBackground(t, ranked(t, join(t, s, "c"), 1, false))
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
func TestCandidateThatWasWronglyMissedStands(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		term := campaign(t, of(t, a, 0))
		b, link := joinLink(t, s, "b")
		terms := inBackground(t, ranked(t, b, 2, false))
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
		low := inBackground(t, ranked(t, c, 1, false))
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
