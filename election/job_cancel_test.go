package election_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The first run of a job hangs past two of its times. After the cancellation, no host runs the job for those times.
func TestCanceledRunWaitsForTheNextTime(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		midnight, ctx := time.Now(), within(t, 270*time.Second)
		var began []time.Duration // one job runs at a time
		var hosts []<-chan error
		for _, pid := range []string{"a", "b"} {
			e := jobOf(t, s, pid, election.Config{})
			hosts = append(hosts, natstest.Go(func() error {
				return e.Each(ctx, election.Every(time.Minute), func(ctx context.Context, _ *election.Term, _ time.Time) error {
					began = append(began, time.Since(midnight).Round(time.Second))
					if len(began) == 1 {
						<-ctx.Done()
					}
					return ctx.Err()
				})
			}))
		}
		operator := elect(t, join(t, s, "operator", passive), election.Config{Name: "job"})
		time.Sleep(200 * time.Second)
		natstest.Must(operator.AskCancel(within(t, time.Second)))(t)
		time.Sleep(time.Second)
		if job, err := operator.Job(t.Context()); err != nil || !job.Next.Equal(midnight.Add(4*time.Minute)) {
			t.Errorf("after the cancellation, the job is due at %v, %v, want after 4m", job.Next, err)
		}
		for _, ended := range hosts {
			<-ended
		}
		if want := []time.Duration{time.Minute, 4 * time.Minute}; !slices.Equal(began, want) {
			t.Errorf("runs began after %v, want %v", began, want)
		}
	})
}

// A candidate of a job with a crashed runner stores the end of a run that was being canceled.
func TestJobContinuesAfterACanceledCrash(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		j := startSteppedJob(t, s, false, 2)
		defer j.stopAll()
		j.crashLastRunner()
		j.operate("cancel")
		j.at(125)

		j.expectStarts("60 120")
		if run := j.runs()[0]; !run.Canceled || run.Ended.IsZero() {
			t.Errorf("the first run is %+v, want it canceled and ended", run)
		}
	})
}
