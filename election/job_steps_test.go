package election_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A killed job has five steps, each with two effects and a note between them. Its processes die one after the other: each
// at the next point of the job. From the middle on they are of a new build, which has another step in place of one that is
// finished. No finished step runs again, and the job is never given up while it makes progress.
func TestStepsSurviveEveryKill(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var effects []string
		var firsts []time.Time
		died := map[string]bool{}
		for host := 0; ; host++ {
			n, link := joinLink(t, s, fmt.Sprint("host-", host))
			ctx, cancel := context.WithCancel(t.Context())
			point := func(name string) error { // the first process that gets here dies
				if died[name] {
					return nil
				}
				died[name] = true
				link.Sever()
				time.Sleep(2 * ttl)
				cancel()
				return errors.New("dead")
			}
			steps := []string{"a", "b", "c", "d", "e"}
			if died["c stored"] {
				steps = []string{"b", "c", "new", "d", "e"}
			}
			run, err := electionWithGrace(t, n, 0).Once(ctx, time.Hour, func(ctx context.Context, term *election.Term) error {
				firsts = append(firsts, term.Run().First())
				for _, name := range steps {
					got, err := election.Step(ctx, term, name, func(ctx context.Context) (string, error) {
						return twoEffects(ctx, term, name, &effects, point)
					})
					if err == nil && got != "result of "+name {
						t.Errorf("step %s returns %q", name, got)
					}
					if err != nil {
						return err
					}
					if err := point(name + " stored"); err != nil {
						return err
					}
				}
				return nil
			})
			if cancel(); err == nil && !run.Ended.IsZero() {
				break
			}
			if !errors.Is(err, context.Canceled) {
				t.Fatalf("host %d: Once = %+v, %v after %v", host, run, err, effects)
			}
			crash(n, link)
		}
		var want []string
		for _, name := range []string{"a", "b", "c", "new", "d", "e"} { // an effect is repeated only if nothing was stored after it
			want = append(want, name+"1", name+"1", name+"2", name+"2")
		}
		if !slices.Equal(effects, want) {
			t.Errorf("the effects are %v, want %v", effects, want)
		}
		if len(firsts) != 25 || len(slices.CompactFunc(firsts, time.Time.Equal)) != 1 {
			t.Errorf("%d runs name these jobs, want 25 and one job: %v", len(died)+1, firsts)
		}
	})
}

// twoEffects is a step that may die at three points.
func twoEffects(ctx context.Context, term *election.Term, name string, effects *[]string, point func(string) error) (string, error) {
	half := false
	if err := term.Last(ctx, &half); err != nil {
		return "", err
	}
	if !half {
		*effects = append(*effects, name+"1")
		if err := point(name + " begun"); err != nil {
			return "", err
		}
		if err := term.Note(ctx, true); err != nil {
			return "", err
		}
		if err := point(name + " noted"); err != nil {
			return "", err
		}
	}
	*effects = append(*effects, name+"2")
	return "result of " + name, point(name + " done")
}

// Steps belong to one job: a manual run resumes after a failure, and the next period starts from the first
// step.
func TestStepsAreKeptOnlyWithinOneRun(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e, dumps, full := electionWithGrace(t, join(t, s, "a"), 0), 0, errors.New("the disk is full")
		job := func(result error) func(context.Context, *election.Term) error {
			return func(ctx context.Context, term *election.Term) error {
				_, err := election.Step(ctx, term, "dump", func(context.Context) (int, error) { dumps++; return dumps, nil })
				return errors.Join(err, result)
			}
		}
		check := func(about string, want int, wantErr error) func(election.Run, error) {
			return func(run election.Run, err error) {
				if dumps != want || !errors.Is(err, wantErr) {
					t.Errorf("%s: %+v, %v after %d dumps, want %v after %d", about, run, err, dumps, wantErr, want)
				}
			}
		}
		check("it fails", 1, full)(e.Once(t.Context(), time.Minute, job(full)))
		check("another type", 1, election.ErrStep)(e.RunNow(t.Context(), func(ctx context.Context, term *election.Term) error {
			_, err := election.Step(ctx, term, "dump", func(context.Context) (string, error) { return "", nil })
			return err
		}))
		time.Sleep(50 * time.Second)
		check("after the fix", 1, nil)(e.RunNow(t.Context(), job(nil)))
		check("by hand after a success", 2, nil)(e.RunNow(t.Context(), job(nil)))
		check("the same period", 2, nil)(e.Once(t.Context(), time.Minute, job(nil)))
		time.Sleep(11 * time.Second)
		check("the next period", 3, full)(e.Once(t.Context(), time.Minute, job(full)))
		check("after a failure", 4, nil)(e.Once(t.Context(), 0, job(nil)))
		check("one name twice", 5, election.ErrStep)(e.Once(t.Context(), 0, func(ctx context.Context, term *election.Term) error {
			return errors.Join(job(nil)(ctx, term), job(nil)(ctx, term))
		}))
		check("a large note", 5, election.ErrTooLarge)(e.Once(t.Context(), 0, func(ctx context.Context, term *election.Term) error {
			return term.Note(ctx, strings.Repeat("x", election.MaxState))
		}))
		check("no job", 5, election.ErrStep)(election.Run{}, e.Lead(t.Context(), job(nil)))
	})
}

// A step that succeeds after the job was asked to stop is stored, and no further step begins.
func TestStepThatSucceedsAfterCancellationIsStored(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e, done := electionWithGrace(t, join(t, s, "a"), 0), ""
		for _, want := range []string{"a", "ab"} {
			ctx, cancel := context.WithCancel(t.Context())
			_, _ = e.Once(ctx, time.Hour, func(ctx context.Context, term *election.Term) (err error) {
				for _, name := range []string{"a", "b", "c"} {
					if _, err = election.Step(ctx, term, name, func(context.Context) (any, error) { done += name; cancel(); return nil, nil }); err != nil {
						break
					}
				}
				return err
			})
			if cancel(); done != want {
				t.Errorf("the steps %q were done, want %q", done, want)
			}
		}
	})
}
