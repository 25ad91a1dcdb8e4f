package status

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An hourly job covers every period, and has finished the one that ended at 01:00.
func TestProblemsOfPeriods(t *testing.T) {
	at := func(hour, minute int) time.Time { return time.Date(2027, 3, 1, hour, minute, 0, 0, time.UTC) }
	done := election.Run{PID: "a", By: "a", From: at(0, 0), Due: at(1, 0), Began: at(1, 0), Ended: at(1, 1), Attempt: 1}
	running := func(began time.Time, retry int) election.Run {
		return election.Run{PID: "a", By: "a", From: at(1, 0), Due: at(2, 0), Began: began, Continues: at(2, 0), Attempt: 1, Retry: retry}
	}
	failed := func(retry int) election.Run {
		r := running(at(2, retry), retry)
		r.Ended, r.RetryAt, r.Failure = r.Began, at(2, retry+1), "timeout"
		return r
	}
	failedLate := running(at(9, 0), 0)
	failedLate.Ended, failedLate.RetryAt, failedLate.Failure = at(9, 0), at(9, 1), "timeout"
	job := func(next time.Time, runs ...election.Run) election.Job {
		return election.Job{Since: at(1, 0), Schedule: electionrecord.ScheduleID("@hourly", true), Next: next, Runs: append([]election.Run{done}, runs...)}
	}
	covering, deriving := JobHost{PID: "a", EveryPeriod: true}, JobHost{PID: "b"}

	for name, tt := range map[string]struct {
		stored election.Job
		hosts  []JobHost
		now    time.Time
		want   []Code
		text   string // in the first problem
	}{
		"on time":                     {job(at(2, 0)), []JobHost{covering}, at(1, 30), nil, ""},
		"catching up":                 {job(at(3, 0), running(at(9, 0), 0)), []JobHost{covering}, at(9, 1), []Code{CodeJobOverdue}, "is behind"},
		"hanging":                     {job(at(3, 0), running(at(2, 0), 0)), []JobHost{covering}, at(2, 30), []Code{CodeJobSlow}, "usually takes"},
		"two failures":                {job(at(3, 0), failed(0), failed(1)), []JobHost{covering}, at(2, 1), nil, ""},
		"three failures":              {job(at(3, 0), failed(0), failed(1), failed(2)), []JobHost{covering}, at(2, 2), []Code{CodeJobFailed}, "failed"},
		"the retry after three":       {job(at(3, 0), failed(1), failed(2), running(at(2, 3), 3)), []JobHost{covering}, at(2, 4), []Code{CodeJobFailed}, "failed"},
		"behind, and failing":         {job(at(3, 0), failed(0), failed(1), failed(2), running(at(9, 0), 3)), []JobHost{covering}, at(9, 1), []Code{CodeJobFailed, CodeJobOverdue}, "failed"},
		"behind, after one failure":   {job(at(3, 0), failedLate, running(at(9, 1), 1)), []JobHost{covering}, at(9, 1), []Code{CodeJobOverdue}, "is behind"},
		"behind, without a host":      {job(at(2, 0)), nil, at(9, 0), []Code{CodeJobNoHost, CodeJobOverdue}, "no host"},
		"no host":                     {job(at(2, 0)), nil, at(1, 30), []Code{CodeJobNoHost}, "no host"},
		"hosts that went back":        {job(at(2, 0)), []JobHost{deriving}, at(2, 1), []Code{CodeJobNoHost}, "stand by"},
		"such hosts, but none waits":  {job(at(2, 0)), []JobHost{deriving}, at(1, 30), nil, ""},
		"the server's clock is early": {job(at(2, 0)), []JobHost{covering}, at(0, 30), []Code{CodeJobClockSkew}, "in the future"},
	} {
		summary := summarizeJob(&tt.stored)
		j := jobOf("x", summary, "a", tt.now)
		j.setPeriods(summary, tt.now)
		j.Hosts, j.NoHost = tt.hosts, len(tt.hosts) == 0
		f := &Fabric{Cluster: "c", Env: fabric.DefaultEnv, Time: tt.now, Jobs: []Job{j}}
		f.findProblems()

		if !j.Covered.Equal(at(1, 0)) {
			t.Errorf("%s: Covered = %v, want 01:00", name, j.Covered)
		}
		var got []Code
		for _, p := range f.Problems {
			got = append(got, p.Code)
			drops := strings.Contains(p.Fix, "job cancel") || strings.Contains(p.Fix, "job delete") || strings.Contains(p.Fix, "--from now")
			if drops && !strings.Contains(p.Fix, "leave out") {
				t.Errorf("%s: the advice %q drops a period without saying so", name, p.Fix)
			}
			if drops && j.Retry > 0 && p.Code == CodeJobOverdue {
				t.Errorf("%s: the advice %q drops the periods of a job that only fails", name, p.Fix)
			}
			if want := p.Code == CodeJobOverdue && len(got) > 1; p.Follows != want {
				t.Errorf("%s: %s is a consequence: %t, want %t", name, p.Code, p.Follows, want)
			}
		}
		if !slices.Equal(got, tt.want) || len(got) > 0 && !strings.Contains(f.Problems[0].Text, tt.text) {
			t.Errorf("%s: the problems are %+v, want %q with %q", name, f.Problems, tt.want, tt.text)
		}
	}
}

// The first period hangs and the second fails, and both are canceled. Then the job is reset.
func TestHistoryShowsLeftOutPeriodsAndResets(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f, midnight := jobFabric{t, s}, time.Now()
		defer f.start("a", election.Config{Backoff: time.Hour}, func(ctx context.Context, e *election.Election) error {
			return e.EachPeriod(ctx, election.Every(time.Minute), func(ctx context.Context, _ *election.Term, from, _ time.Time) error {
				if from.Equal(midnight) {
					<-ctx.Done()
				}
				return errors.New("exit code 4")
			})
		})()
		operate := func(after time.Duration, action func(context.Context, *election.Election) error) {
			time.Sleep(after)
			f.start("ops", election.Config{}, func(ctx context.Context, e *election.Election) error {
				if err := action(ctx, e); err != nil {
					t.Errorf("the operator's action: %v", err)
				}
				return nil
			})()
		}
		cancel := func(ctx context.Context, e *election.Election) error {
			_, err := e.AskCancel(ctx)
			return err
		}

		operate(time.Minute, cancel)
		operate(time.Minute, cancel)
		operate(0, func(ctx context.Context, e *election.Election) error {
			return e.ResetJob(ctx, midnight.Add(2*time.Minute))
		})

		job := f.expect(0, "after the reset").Jobs[0]
		if job.Result != WasReset || job.Schedule != "every 1m0s" || !job.Hosts[0].EveryPeriod || job.Covered.Sub(midnight) != 2*time.Minute {
			t.Errorf("the job is %+v, want one that covers every minute, and was reset to 00:02", job)
		}
		var got []string
		for e, err := range History(t.Context(), midnight, Config{Cluster: "c", Conn: s.Connect()}) {
			natstest.Check(t, err)
			if e.Name == "x" {
				got = append(got, e.Text)
			}
		}
		want := []string{
			"x was canceled on a, which leaves out the period from 2000-01-01T00:00:00Z to 2000-01-01T00:01:00Z",
			"x failed on a, and will be retried in 1 h 0 min: exit code 4",
			"ops canceled x between two attempts, which leaves out the period from 2000-01-01T00:01:00Z to 2000-01-01T00:02:00Z",
			"ops reset job x to 2000-01-01T00:02:00Z",
		}
		if !slices.Equal(got, want) {
			t.Errorf("the history is\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	})
}
