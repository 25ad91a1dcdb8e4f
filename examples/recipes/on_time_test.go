package recipes

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

func runOnTime(ctx context.Context, e *election.Election, schedule election.Schedule, reindex func(context.Context) error) error {
	return e.Each(ctx, schedule, func(ctx context.Context, term *election.Term, due time.Time) error {
		if late := time.Since(due); late > time.Minute && !term.Run().Manual {
			return fmt.Errorf("not started: %v late", late)
		}
		return reindex(ctx)
	})
}

// After an outage the run fails instead of starting late. An operator can still run the job.
func TestRunOnTime(t *testing.T) {
	const interval = 2 * time.Minute
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		host, err := election.New(f.Join("host"), election.Config{Name: "reindex"})
		check(t, err)
		operator, err := election.New(f.Join("operator"), election.Config{Name: "reindex"})
		check(t, err)
		var starts atomic.Int64
		wantStarts := func(when string, want int64) {
			t.Helper()
			if got := starts.Load(); got != want {
				t.Errorf("%s, the job has started %d times, want %d", when, got, want)
			}
		}

		schedule, result := election.Every(interval), make(chan error, 1)
		go func() {
			result <- runOnTime(t.Context(), host, schedule, func(context.Context) error {
				starts.Add(1)
				return nil
			})
		}()
		t.Cleanup(func() {
			if err := <-result; !errors.Is(err, context.Canceled) {
				t.Errorf("runOnTime = %v, want the context's error", err)
			}
		})
		due := schedule.Next(time.Now())
		time.Sleep(time.Until(due) - time.Second)
		f.StopServer()
		time.Sleep(70 * time.Second)
		f.StartServer()
		time.Sleep(30 * time.Second)

		wantStarts("after the outage", 0)
		job, err := operator.Job(t.Context())
		check(t, err)
		if got := job.Runs; len(got) != 1 || got[0].Failure == "" {
			t.Errorf("the runs are %+v, want one failure", got)
		}

		_, err = operator.AskRun(t.Context())
		check(t, err)
		wantStarts("after a request", 1)

		time.Sleep(time.Until(due.Add(interval + time.Second)))
		wantStarts("after its next time", 2)
	})
}
