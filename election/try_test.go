package election_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Try does not queue behind another goroutine of its own node.
func TestTryWhileItsNodeLeadsOrWaits(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithGrace(t, join(t, s, "b"), 0)
		first := campaign(t, a)
		waiter := natstest.Go(func() *election.Term { term, _ := b.Campaign(t.Context()); return term })
		time.Sleep(time.Second)
		for name, e := range map[string]*election.Election{"the leader's node": a, "the waiter's node": b} {
			if _, err := e.Try(natstest.Within(t, time.Second)); !errors.Is(err, election.ErrTaken) {
				t.Errorf("Try on %s = %v, want ErrTaken", name, err)
			}
		}
		natstest.Check(t, first.Resign(t.Context()))
		second := natstest.Await(t, "the waiter to lead", waiter)

		// A resignation that is still being written is waited for.
		_ = second.Resign(natstest.Within(t, 0))
		natstest.Must(b.Try(natstest.Within(t, time.Second)))(t)
	})
}
