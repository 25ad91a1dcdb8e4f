package election_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A leader leaves without Resign. An hour later, the server has forgotten its PID, and only the election's
// record still names it. The next processes must find that nobody leads.
func TestForgottenLeader(t *testing.T) {
	natstest.Slow(t)
	for name, lead := range map[string]func(*election.Election, context.Context) (*election.Term, error){
		"Campaign": (*election.Election).Campaign, "Try": (*election.Election).Try,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			n := join(t, s, "a")
			campaign(t, of(t, n, 0))
			leave(t, n)
			time.Sleep(2 * time.Hour)
			for i := range 40 { // so many that a candidate without a rank does not watch the leader
				n = join(t, s, fmt.Sprint("b", i), quietly)
			}
			e := of(t, n, 0)
			if _, err := e.Leader(t.Context()); !errors.Is(err, election.ErrNoLeader) {
				t.Errorf("Leader = %v, want ErrNoLeader", err)
			}
			for l, err := range e.Leaders(within(t, time.Minute)) {
				if l.PID != "" || err != nil {
					t.Errorf("Leaders = %v, %v, want that nobody leads", l, err)
				}
				break
			}
			began := time.Now()
			term := natstest.Must(lead(e, within(t, time.Minute)))(t)
			if took := time.Since(began); took > ttl*11/10 {
				t.Errorf("the next term began after %v, want at most a lease", took)
			}
			resign(t, term)
		})
	}
}
