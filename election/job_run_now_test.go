package election

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The node leaves during each of the round trips that precede the run.
func TestRunNowReportsThatItsNodeHasLeft(t *testing.T) {
	const roundTrip = 20 * time.Millisecond
	for trips := range 6 {
		natstest.RunBubble(t, fmt.Sprint(trips, " round trips"), func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Delay(roundTrip)
			node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", NATS: link.Options()}))(t)
			e := natstest.Must(New(node, Config{Name: "x"}))(t)
			left := natstest.Go(func() error {
				time.Sleep(time.Duration(trips)*roundTrip + roundTrip/2)
				return node.Leave(t.Context())
			})

			ran := false
			_, err := e.RunNow(t.Context(), func(context.Context, *Term) error {
				ran = true
				return nil
			})
			if !ran && !errors.Is(err, fabric.ErrClosed) {
				t.Errorf("RunNow = %v, want %v", err, fabric.ErrClosed)
			}
			natstest.Check(t, <-left)
		})
	}
}

// The term ends during each of the round trips that precede the run.
func TestRunNowWaitsForTheNextTermIfItHasNotBegun(t *testing.T) {
	natstest.Medium(t)
	const roundTrip = 20 * time.Millisecond
	for trips := range 6 {
		natstest.RunBubble(t, fmt.Sprint(trips, " round trips"), func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Delay(roundTrip)
			node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", NATS: link.Options()}))(t)
			defer node.Leave(t.Context())
			e := natstest.Must(New(node, Config{Name: "x"}))(t)
			other := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", NATS: s.Link().Options()}))(t)
			defer other.Leave(t.Context())
			asked := natstest.Go(func() error {
				time.Sleep(time.Duration(trips)*roundTrip + roundTrip/2)
				_, err := natstest.Must(New(other, Config{Name: "x"}))(t).AskResign(t.Context())
				return err
			})

			runs := 0
			_, err := e.RunNow(t.Context(), func(context.Context, *Term) error {
				runs++
				return nil
			})
			if runs != 1 {
				t.Errorf("RunNow = %v after %d runs, want one run; AskResign = %v", err, runs, <-asked)
				return
			}
			<-asked
		})
	}
}
