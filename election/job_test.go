package election_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// jobOf returns pid's part in the election of a job. Its lease is long, because the tests take days.
func jobOf(t *testing.T, s *natstest.Server, pid string, cfg election.Config) *election.Election {
	t.Helper()
	cfg.Name, cfg.Logger = "job", natstest.Logger(t, pid)
	return elect(t, joinFor(t, s, pid, fabric.MaxLease), cfg)
}

// A process is asked to stop during a job, or another process requests its term. If the job
// succeeds within FinishTimeout, it is not run again.
func TestSuccessIsDone(t *testing.T) {
	for _, how := range []string{"context", "AskResign"} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, b := jobOf(t, s, "a", election.Config{}), jobOf(t, s, "b", election.Config{})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			run, err := a.Once(ctx, time.Hour, func(ctx context.Context, _ *election.Term) error {
				if how == "context" {
					cancel()
				} else {
					go b.AskResign(t.Context()) // returns when a has resigned
				}
				time.Sleep(2 * time.Second) // one SQL statement
				return ctx.Err()
			})
			if err != nil || run.Ended.IsZero() {
				t.Errorf("%s: Once = %+v, %v, want a run that has ended", how, run, err)
			}
			again, err := b.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error {
				t.Errorf("%s: the job is done again", how)
				return nil
			})
			if err != nil || again.PID != "a" {
				t.Errorf("%s: the next Once = %+v, %v, want a's run", how, again, err)
			}
		})
	}
}

// The record of a term repeats how the job of the term before went, for a history that has missed that.
func TestNextTermRepeatsTheReport(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a")
		e := elect(t, node, election.Config{Name: "job"})
		natstest.Must(e.Once(t.Context(), time.Hour, sleepingJob(0, new(int))))(t)
		campaign(t, e)
		entry, err := inside.Host(node).Session.Bucket().Get(t.Context(), bucketkey.Election("job"))
		if r, _ := lease.ParseClaim(entry); err != nil || r.LastJob == nil || r.LastJob.Result != "ok" {
			t.Errorf("the claim is %s, %v, want the result of the last job", entry.Value, err)
		}
	})
}

// A host that lacks the job's program leaves the job to the next one.
func TestHostThatCannotStartTheJobLeavesItToAnother(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		missing := errors.Join(election.ErrNotBegun, errors.New("there is no backup.sh"))
		a, b := jobOf(t, s, "a", election.Config{}), jobOf(t, s, "b", election.Config{})
		if _, err := a.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return missing }); !errors.Is(err, missing) {
			t.Errorf("Once = %v, want the job's error", err)
		}
		done := 0
		run, err := b.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { done++; return nil })
		if err != nil || done != 1 || run.Attempt != 1 {
			t.Errorf("Once = %+v, %v, and the job was done %d times, want the first attempt", run, err, done)
		}
		// The same with a schedule. The host that lacks the program comes first.
		ctx := within(t, 5*time.Minute+10*time.Second)
		tries := 0
		ended := natstest.Go(func() error {
			return a.Each(ctx, every(5*time.Minute), func(context.Context, *election.Term, time.Time) error { tries++; return missing })
		})
		time.Sleep(time.Second)
		_ = b.Each(ctx, every(5*time.Minute), func(context.Context, *election.Term, time.Time) error { done++; return nil })
		<-ended
		if done != 2 || tries > 1 {
			t.Errorf("the job was done %d times, after %d attempts without its program", done-1, tries)
		}
	})
}

// A job hangs. The calls of later periods end when no time is left for them, and say why.
func TestCallsDoNotPileUp(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := jobOf(t, s, "a", election.Config{}), jobOf(t, s, "b", election.Config{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		hangs, ended := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(ended)
			_, _ = a.Once(ctx, 5*time.Minute, func(ctx context.Context, _ *election.Term) error { close(hangs); <-ctx.Done(); return ctx.Err() })
		}()
		<-hangs
		time.Sleep(5 * time.Minute)
		began := time.Now()
		_, err := b.Once(ctx, 5*time.Minute, func(context.Context, *election.Term) error { return nil })
		if took := time.Since(began).Round(time.Second); !errors.Is(err, election.ErrPeriodOver) || took != 5*time.Minute {
			t.Errorf("Once = %v after %v, want ErrPeriodOver after 5m", err, took)
		}
		cancel()
		<-ended
	})
}

// Two teams use one name for two commands. The second is told each time, and the first does its job.
func TestNameTaken(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		files, tables := jobOf(t, s, "web", election.Config{Command: "files.sh"}), jobOf(t, s, "db", election.Config{Command: "tables.sh"})
		for night := range 3 {
			if run, err := files.Once(t.Context(), time.Minute, func(context.Context, *election.Term) error { return nil }); err != nil || run.Command != "files.sh" {
				t.Errorf("night %d: Once = %+v, %v", night, run, err)
			}
			for range 2 {
				if _, err := tables.Once(t.Context(), time.Minute, func(context.Context, *election.Term) error { return nil }); !errors.Is(err, election.ErrNameTaken) {
					t.Errorf("night %d: the other team's Once = %v, want ErrNameTaken", night, err)
				}
			}
			if job, err := files.Job(t.Context()); err != nil || !slices.Equal(job.Rivals, []string{"tables.sh"}) {
				t.Errorf("night %d: Job = %+v, %v, want a rival", night, job, err)
			}
			time.Sleep(2 * time.Minute)
		}
	})
}

// An update changes the command within the period, on the host that has done the job. The host says so once, and that is all.
func TestUpdateWithinAPeriod(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var said strings.Builder
		node, done := joinFor(t, s, "a", fabric.MaxLease), 0
		for _, command := range []string{"old.sh", "old.sh", "new.sh", "new.sh"} {
			e := elect(t, node, election.Config{Name: "job", Command: command, Logger: slog.New(slog.NewTextHandler(&said, nil))})
			if _, err := e.Once(t.Context(), time.Hour, sleepingJob(0, &done)); err != nil {
				t.Errorf("%s: Once = %v", command, err)
			}
			time.Sleep(time.Minute)
		}
		if done != 1 || strings.Count(said.String(), `level=ERROR msg="not run`) != 1 {
			t.Errorf("the job was done %d times, and the log is %s; want one run, and one line about the new command", done, &said)
		}
	})
}

// NATS is unavailable when a job is due, for longer than Config.MaxLate. The process was running at that
// time, so it runs the job afterwards.
func TestDueDuringAnOutage(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) { // which begins at midnight
		time.AfterFunc(4*time.Minute, s.Stop)
		time.AfterFunc(8*time.Minute, s.Start)
		ctx := within(t, 9*time.Minute)
		done := 0
		err := jobOf(t, s, "a", election.Config{MaxLate: time.Minute}).Each(ctx, every(5*time.Minute), func(context.Context, *election.Term, time.Time) error { done++; return nil })
		if !errors.Is(err, context.DeadlineExceeded) || done != 1 {
			t.Errorf("Each = %v, and the job was done %d times, want once", err, done)
		}
	})
}

// Once returns the run of the period. A manual run replaces it only by continuing it.
func TestOnceReturnsTheRunOfThePeriodAfterManualRuns(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := jobOf(t, s, "a", election.Config{})
		ends := func(result error) func(context.Context, *election.Term) error {
			return func(context.Context, *election.Term) error { time.Sleep(time.Second); return result }
		}
		_, _ = e.Once(t.Context(), time.Hour, ends(errors.New("the disk is full")))
		repair := natstest.Must(e.RunNow(t.Context(), ends(nil)))(t)
		_, _ = e.RunNow(t.Context(), ends(errors.New("a trial fails")))
		if run, err := e.Once(t.Context(), time.Hour, nil); err != nil || !run.Began.Equal(repair.Began) {
			t.Errorf("Once = %+v, %v, want the manual run that succeeded", run, err)
		}
	})
}

func TestKilledLeftoversAreStoredWithTheirRunOnly(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := jobOf(t, s, "a", election.Config{})
		natstest.Must(e.RunNow(t.Context(), func(_ context.Context, term *election.Term) error { term.MarkLeftoversKilled(); return nil }))(t)
		time.Sleep(time.Second)
		natstest.Must(e.RunNow(t.Context(), sleepingJob(0, new(int))))(t)
		if runs, err := e.Runs(t.Context()); err != nil || len(runs) != 2 || !runs[0].LeftoversKilled || runs[0].Result() != "ok" || runs[1].LeftoversKilled {
			t.Errorf("Runs = %+v, %v, want killed leftovers in the first of two successful runs", runs, err)
		}
	})
}
