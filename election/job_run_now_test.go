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

func TestRunAfter(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	ended := func(second int64) Run { return Run{Began: at(second), Ended: at(second), Attempt: 1} }
	older, before, mine, queued := ended(1), ended(2), ended(4), ended(6)
	missed := Run{Began: at(4), Ended: at(4), Failure: "missed"}
	running := Run{Began: at(4), Attempt: 1}
	interrupted := Run{Began: at(4), Interrupted: at(5), Attempt: 1}
	resumed := interrupted.resumeAt(at(5))
	continued := Run{Began: at(4), Continues: before.Began, Attempt: 1}

	for name, tt := range map[string]struct {
		runs []Run
		want Run
		over bool
	}{
		"not started":            {runs: []Run{older, before}, want: before},
		"stale read":             {runs: []Run{older}, want: before},
		"running":                {runs: []Run{before, running}, want: running},
		"ended":                  {runs: []Run{before, mine}, want: mine, over: true},
		"ended, and followed":    {runs: []Run{before, mine, queued}, want: mine, over: true},
		"crashed, and followed":  {runs: []Run{before, running, queued}, want: running, over: true},
		"interrupted":            {runs: []Run{before, interrupted}, want: interrupted, over: true},
		"resumed":                {runs: []Run{before, interrupted, resumed}, want: resumed},
		"after a missed time":    {runs: []Run{before, missed, continued}, want: continued},
		"earlier runs are gone":  {runs: []Run{mine, queued}, want: mine, over: true},
		"the clock was set back": {runs: []Run{before, older}, want: older, over: true},
	} {
		if got, over := runAfter(tt.runs, before); got != tt.want || over != tt.over {
			t.Errorf("%s: runAfter = %+v, %t, want %+v, %t", name, got, over, tt.want, tt.over)
		}
	}
}
