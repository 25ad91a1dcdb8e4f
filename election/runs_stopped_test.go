package election_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestUpdatesUseUpNoAttempt: a job takes longer than the time between two updates, and each update tells its process to
// end. The job is not given up for that, and is done when a process has the time.
func TestUpdatesUseUpNoAttempt(t *testing.T) {
	natstest.Slow(t)
	const work = time.Minute
	for _, job := range []string{"Once", "Each"} {
		for _, how := range []string{"context", "Leave", "AskResign"} {
			natstest.RunBubble(t, job+" "+how, func(t *testing.T, s *natstest.Server) {
				done := 0
				run := func(ctx context.Context, e *election.Election) {
					f := func(ctx context.Context, _ *election.Term) error {
						select {
						case <-time.After(work):
							done++
							return nil
						case <-ctx.Done():
							return ctx.Err()
						}
					}
					if job == "Once" {
						_, _ = e.Once(ctx, time.Hour, f)
						return
					}
					_ = e.Each(ctx, every(time.Hour), func(ctx context.Context, t *election.Term, _ time.Time) error { return f(ctx, t) })
				}
				if job == "Each" { // the schedule begins
					n := join(t, s, "first")
					run(within(t, time.Second), of(t, n, 0))
					leave(t, n)
					time.Sleep(time.Hour)
				}
				for i := range election.MaxAttempts + 1 {
					n := join(t, s, fmt.Sprint("host-", i))
					e := of(t, n, 0)
					ctx, cancel := context.WithCancel(t.Context())
					ended := make(chan struct{})
					go func() { run(ctx, e); close(ended) }()
					time.Sleep(work / 2)
					switch how {
					case "AskResign":
						natstest.Must(e.AskResign(t.Context()))(t)
					case "Leave":
						leave(t, n)
					}
					cancel()
					<-ended
					leave(t, n)
				}
				e := of(t, join(t, s, "last"), 0)
				run(within(t, 2*work), e)
				runs, err := e.Runs(t.Context())
				if err != nil || done != 1 {
					t.Fatalf("the job was done %d times, want once; %+v, %v", done, runs, err)
				}
				for i, r := range runs {
					if last := i == len(runs)-1; r.Attempt != 1 || r.Ended.IsZero() == last || r.Interrupted.IsZero() != last {
						t.Errorf("run %d of %d is %+v, want the first attempt", i, len(runs), r)
					}
				}
			})
		}
	}
}
