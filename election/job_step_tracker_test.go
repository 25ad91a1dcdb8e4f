package election_test

import (
	"context"
	"errors"
	"maps"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var errAttemptFailed = errors.New("the attempt has failed")

// runTwice runs a job whose first attempt must fail, and whose second one must succeed.
func runTwice(t *testing.T, node *fabric.Node, first, second func(context.Context, *election.Term) error) {
	t.Helper()
	e := electionWithGrace(t, node, 0)
	if _, err := e.Once(t.Context(), time.Hour, first); !errors.Is(err, errAttemptFailed) {
		t.Fatalf("the first attempt returned %v, want %v", err, errAttemptFailed)
	}
	if _, err := e.RunNow(t.Context(), second); err != nil {
		t.Fatalf("the second attempt returned %v, want nil", err)
	}
}

// inParallel calls each function in a goroutine of its own, 1 s after the previous one, and waits
// for all of them.
func inParallel(functions ...func()) {
	var wg sync.WaitGroup
	for _, f := range functions {
		wg.Go(f)
		time.Sleep(time.Second)
	}
	wg.Wait()
}

// A checkpointJob is a job whose steps all fail, so that their checkpoints remain.
type checkpointJob struct {
	t    *testing.T
	term *election.Term
}

func (j checkpointJob) step(ctx context.Context, name string, f func(context.Context)) {
	_, err := election.Step(ctx, j.term, name, func(ctx context.Context) (int, error) {
		f(ctx)
		return 0, errAttemptFailed
	})
	if !errors.Is(err, errAttemptFailed) {
		j.t.Errorf("step %s returned %v, want %v", name, err, errAttemptFailed)
	}
}

// note stores a checkpoint, and checks that Last finds the same step.
func (j checkpointJob) note(ctx context.Context, checkpoint string) {
	if err := j.term.Note(ctx, checkpoint); err != nil {
		j.t.Errorf("Note(%q) = %v, want nil", checkpoint, err)
	}
	if got := j.last(ctx); got != checkpoint {
		j.t.Errorf("Last = %q, want %q", got, checkpoint)
	}
}

// refused checks that ctx names no checkpoint.
func (j checkpointJob) refused(ctx context.Context) {
	if err := j.term.Note(ctx, "refused"); !errors.Is(err, election.ErrStep) {
		j.t.Errorf("Note = %v, want %v", err, election.ErrStep)
	}
	if err := j.term.Last(ctx, new(string)); !errors.Is(err, election.ErrStep) {
		j.t.Errorf("Last = %v, want %v", err, election.ErrStep)
	}
}

func (j checkpointJob) refusedInHelper(ctx context.Context) { inParallel(func() { j.refused(ctx) }) }

func (j checkpointJob) noteInHelper(ctx context.Context, checkpoint string) {
	inParallel(func() { j.note(ctx, checkpoint) })
}

func (j checkpointJob) last(ctx context.Context) (checkpoint string) {
	if err := j.term.Last(ctx, &checkpoint); err != nil {
		j.t.Errorf("Last = %v, want nil", err)
	}
	return checkpoint
}

// hangingStep runs a step that does nothing for a minute.
func (j checkpointJob) hangingStep(ctx context.Context, name string) {
	j.step(ctx, name, func(context.Context) { time.Sleep(time.Minute) })
}

// Each row is the first attempt of a job with up to three steps. The second attempt reads the
// checkpoint of each step, and that of the job itself, which has the empty name. A refused
// call stores nothing.
func TestCheckpointFindsItsStep(t *testing.T) {
	natstest.Medium(t)
	const overlap = 10 * time.Second // after this, all steps of inParallel have begun

	for _, row := range []struct {
		name string
		job  func(job context.Context, j checkpointJob)
		want map[string]string
	}{{
		name: "parallel steps",
		job: func(job context.Context, j checkpointJob) {
			export := func(name string) func() {
				return func() {
					j.step(job, name, func(own context.Context) {
						time.Sleep(overlap)
						j.note(own, "of "+name)
						j.refused(job)
						j.refusedInHelper(job)
						time.Sleep(overlap)
					})
				}
			}
			inParallel(export("a"), export("b"), export("c"))
			j.note(job, "of the job")
		},
		want: map[string]string{"a": "of a", "b": "of b", "c": "of c", "": "of the job"},
	}, {
		name: "a helper of a parallel step, with that step's context",
		job: func(job context.Context, j checkpointJob) {
			inParallel(func() {
				j.step(job, "a", func(a context.Context) {
					time.Sleep(overlap)
					j.noteInHelper(a, "x")
				})
			}, func() { j.hangingStep(job, "b") })
		},
		want: map[string]string{"a": "x"},
	}, {
		name: "a helper that keeps an ended step's context, beside an abandoned step",
		job: func(job context.Context, j checkpointJob) {
			inParallel(func() { j.hangingStep(job, "a") }, func() {
				var ended context.Context
				j.step(job, "b", func(b context.Context) { ended = b })
				j.step(job, "c", func(context.Context) { j.refusedInHelper(ended) })
			})
		},
	}, {
		name: "an outer step and its parallel steps, all with the outer context",
		job: func(job context.Context, j checkpointJob) {
			j.step(job, "a", func(a context.Context) {
				var wg sync.WaitGroup
				defer wg.Wait()
				wg.Go(func() {
					j.step(a, "b", func(context.Context) {
						time.Sleep(overlap)
						j.refused(a)
					})
				})
				time.Sleep(time.Second)
				j.note(a, "of a")
				j.hangingStep(a, "c")
			})
		},
		want: map[string]string{"a": "of a"},
	}, {
		name: "a nested step in another goroutine, which begins with the job's context",
		job: func(job context.Context, j checkpointJob) {
			j.step(job, "a", func(a context.Context) {
				inParallel(func() { j.step(job, "b", func(context.Context) { j.refused(a) }) })
			})
		},
	}, {
		name: "an outer step's goroutine, with the context of a step in another goroutine",
		job: func(job context.Context, j checkpointJob) {
			j.step(job, "a", func(a context.Context) {
				begun := make(chan context.Context)
				var wg sync.WaitGroup
				defer wg.Wait()
				wg.Go(func() {
					j.step(a, "b", func(b context.Context) {
						begun <- b
						time.Sleep(overlap)
					})
				})
				j.note(<-begun, "x")
			})
		},
		want: map[string]string{"b": "x"},
	}, {
		name: "a helper with the outer context, in a nested step beside a parallel one",
		job: func(job context.Context, j checkpointJob) {
			inParallel(func() {
				j.step(job, "a", func(a context.Context) {
					j.step(job, "b", func(context.Context) {
						time.Sleep(overlap)
						j.refusedInHelper(a)
					})
				})
			}, func() {
				time.Sleep(time.Second)
				j.hangingStep(job, "c")
			})
		},
	}, {
		name: "nested steps in one goroutine, which all begin with the job's context",
		job: func(job context.Context, j checkpointJob) {
			j.step(job, "a", func(a context.Context) {
				j.step(job, "b", func(b context.Context) {
					j.refused(a)
					j.noteInHelper(b, "of b")
				})
				j.refused(job)
				j.noteInHelper(a, "of a")
			})
		},
		want: map[string]string{"a": "of a", "b": "of b"},
	}, {
		name: "one helper for consecutive steps, with the context of the first",
		job: func(job context.Context, j checkpointJob) {
			var first context.Context
			j.step(job, "a", func(a context.Context) { first = a })
			inParallel(func() { j.step(job, "b", func(context.Context) { j.refusedInHelper(first) }) })
		},
	}, {
		name: "a nested step in another goroutine, whose helper has the job's context",
		job: func(job context.Context, j checkpointJob) {
			j.step(job, "a", func(a context.Context) {
				inParallel(func() { j.step(a, "b", func(context.Context) { j.refusedInHelper(job) }) })
			})
		},
	}, {
		name: "the step after an abandoned one, whose helper has the job's context",
		job: func(job context.Context, j checkpointJob) {
			inParallel(func() { j.hangingStep(job, "a") }, func() {
				j.step(job, "b", func(context.Context) { j.refusedInHelper(job) })
			})
		},
	}, {
		name: "an abandoned step is tried again under its name",
		job: func(job context.Context, j checkpointJob) {
			limited, cancel := context.WithTimeout(job, time.Millisecond)
			defer cancel()
			inParallel(func() {
				j.step(limited, "a", func(abandoned context.Context) {
					time.Sleep(overlap)
					j.refused(abandoned)
				})
			}, func() {
				j.step(job, "a", func(a context.Context) {
					time.Sleep(2 * overlap)
					j.note(a, "x")
				})
			})
		},
		want: map[string]string{"a": "x"},
	}, {
		name: "a second step with the name of a running one",
		job: func(job context.Context, j checkpointJob) {
			inParallel(func() { j.hangingStep(job, "a") }, func() {
				_, err := election.Step(job, j.term, "a", func(a context.Context) (int, error) { return 0, j.term.Note(a, "x") })
				if !errors.Is(err, election.ErrStep) {
					j.t.Errorf("the second step returned %v, want %v", err, election.ErrStep)
				}
			})
		},
	}, {
		name: "after steps that have panicked and exited",
		job: func(job context.Context, j checkpointJob) {
			inParallel(func() {
				defer func() { _ = recover() }()
				j.step(job, "a", func(context.Context) { panic("the step has a bug") })
			}, func() {
				j.step(job, "b", func(context.Context) { runtime.Goexit() })
			})
			j.note(job, "x")
		},
		want: map[string]string{"": "x"},
	}} {
		t.Run(row.name, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				got := map[string]string{}
				runTwice(t, join(t, s, "a"), func(ctx context.Context, term *election.Term) error {
					row.job(ctx, checkpointJob{t: t, term: term})
					return errAttemptFailed
				}, func(ctx context.Context, term *election.Term) error {
					j := checkpointJob{t: t, term: term}
					got[""] = j.last(ctx)
					for _, name := range []string{"a", "b", "c"} {
						j.step(ctx, name, func(ctx context.Context) { got[name] = j.last(ctx) })
					}
					return nil
				})

				maps.DeleteFunc(got, func(_, checkpoint string) bool { return checkpoint == "" })
				if !maps.Equal(got, row.want) {
					t.Errorf("the checkpoints are %q, want %q", got, row.want)
				}
			})
		})
	}
}
