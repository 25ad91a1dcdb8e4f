package election_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// After an outage the bucket still names the leader, until its work has stopped. The leader itself knows better.
func TestLostTermIsNotReported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		e, stopped := of(t, a, 0), make(chan struct{})
		go e.Lead(t.Context(), func(ctx context.Context, _ *election.Term) error {
			<-ctx.Done()
			<-stopped
			return nil
		})
		time.Sleep(time.Second)
		time.AfterFunc(time.Second, link.Cut)
		time.AfterFunc(2*ttl, link.Heal)
		time.AfterFunc(4*ttl, func() {
			if l, err := e.Leader(t.Context()); !errors.Is(err, election.ErrNoLeader) {
				t.Errorf("Leader returned %+v, %v, want ErrNoLeader", l, err)
			}
			close(stopped)
		})
		cut := false
		for l, err := range e.Leaders(natstest.Within(t, 5*ttl)) {
			natstest.Check(t, err)
			if l.Term == 2 {
				break
			}
			if cut && l.PID != "" {
				t.Errorf("after the term was lost, Leaders reported %+v", l)
			}
			cut = cut || l.Suspected
		}
	})
}
