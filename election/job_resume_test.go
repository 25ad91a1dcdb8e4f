package election_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// untilCanceled is a job that runs until it is stopped.
func untilCanceled(ctx context.Context, _ *election.Term) error {
	<-ctx.Done()
	return ctx.Err()
}

// dueRecorder returns a scheduled job that appends its due time to dues, as the time since midnight.
func dueRecorder(dues *[]time.Duration) func(context.Context, *election.Term, time.Time) error {
	return func(_ context.Context, _ *election.Term, due time.Time) error {
		*dues = append(*dues, due.Sub(due.Truncate(24*time.Hour)))
		return nil
	}
}

// The run of 00:01 is still going at 00:02, and is then interrupted. The next host resumes it, and then runs the job for 00:02.
func TestTimeThatPassesDuringAnInterruptedRun(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := jobOf(t, s, "a", election.Config{}), jobOf(t, s, "b", election.Config{})
		_ = a.Each(within(t, 130*time.Second), every(time.Minute), func(ctx context.Context, term *election.Term, _ time.Time) error {
			return untilCanceled(ctx, term)
		})
		var dues []time.Duration
		_ = b.Each(within(t, time.Minute), every(time.Minute), dueRecorder(&dues))
		if want := []time.Duration{time.Minute, 2 * time.Minute, 3 * time.Minute}; !slices.Equal(dues, want) {
			t.Errorf("the job ran for %v, want %v", dues, want)
		}
	})
}

// A manual run that is stopped is resumed only if it was itself resuming a regular run.
func TestStoppedManualRun(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		regular func(context.Context, *election.Term) error
		want    int
	}{
		"after a success":          {func(context.Context, *election.Term) error { return nil }, 0},
		"after an interrupted run": {untilCanceled, 1},
	} {
		natstest.RunBubble(t, "Once "+name, func(t *testing.T, s *natstest.Server) {
			e, runs := jobOf(t, s, "a", election.Config{}), 0
			_, _ = e.Once(within(t, time.Second), time.Hour, tt.regular)
			for range 2 {
				time.Sleep(time.Second)
				_, _ = e.RunNow(within(t, time.Second), untilCanceled)
			}
			run, err := e.Once(t.Context(), time.Hour, sleepingJob(0, &runs))
			if err != nil || runs != tt.want || run.Result() != "ok" {
				t.Errorf("Once = %+v, %v after %d more runs, want a successful run and %d", run, err, runs, tt.want)
			}
		})
		natstest.RunBubble(t, "Each "+name, func(t *testing.T, s *natstest.Server) {
			e := jobOf(t, s, "a", election.Config{})
			_ = e.Each(within(t, 61*time.Second), every(time.Minute), func(ctx context.Context, term *election.Term, _ time.Time) error {
				return tt.regular(ctx, term)
			})
			_, _ = e.RunNow(within(t, time.Second), untilCanceled)
			var dues []time.Duration
			_ = e.Each(within(t, 30*time.Second), every(time.Minute), dueRecorder(&dues))
			if len(dues) != tt.want {
				t.Errorf("the job ran again for %v, want %d runs", dues, tt.want)
			}
		})
	}
}

// Checkpoints and the results of steps may hold secrets. They stay after a failure, for a rerun, and any success deletes them.
func TestSuccessDeletesCheckpoints(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a")
		e := elect(t, node, election.Config{Name: "job"})
		for i, tt := range []struct {
			saves  bool
			result error
		}{{true, nil}, {true, errors.New("disk full")}, {false, nil}} {
			_, _ = e.Once(t.Context(), 0, func(ctx context.Context, term *election.Term) error {
				if tt.saves {
					natstest.Must(election.Step(ctx, term, "login", func(context.Context) (string, error) { return "s3cret", nil }))(t)
					natstest.Check(t, term.Note(ctx, "s3cret"))
				}
				return tt.result
			})
			stored := natstest.Must(inside.Host(node).Session.Entry(t.Context(), bucketkey.ElectionValue("job", "fabric_steps")))(t)
			if got, want := strings.Contains(string(stored), "s3cret"), tt.result != nil; got != want {
				t.Errorf("after run %d, which returned %v, the bucket has %s", i+1, tt.result, stored)
			}
		}
	})
}

// JSON would replace the invalid bytes, so the job would not recognize its own command.
func TestCommandMustBeUTF8(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		if _, err := election.New(join(t, s, "a"), election.Config{Name: "job", Command: "caf\xe9"}); !errors.Is(err, election.ErrConfig) {
			t.Errorf("New = %v, want ErrConfig", err)
		}
	})
}
