package election_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// stepsAtOnce runs n steps at the same time, and returns their errors.
func stepsAtOnce(ctx context.Context, term *election.Term, n int, f func(ctx context.Context, i int) error) []error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			_, errs[i] = election.Step(ctx, term, fmt.Sprint("table-", i), func(ctx context.Context) (int, error) { return i, f(ctx, i) })
		})
	}
	wg.Wait()
	return errs
}

// Steps store their checkpoints and results at the same instants. Half of them fail in the middle,
// and their second attempts all begin with reading the progress.
func TestParallelStepsRepeatNothing(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const tables, rows = 8, 4
		exported := make([][]int, tables)
		job := func(failAt int) func(context.Context, *election.Term) error {
			return func(ctx context.Context, term *election.Term) error {
				return errors.Join(stepsAtOnce(ctx, term, tables, func(ctx context.Context, table int) error {
					row := 0
					err := term.Last(ctx, &row)
					for ; err == nil && row < rows; row++ {
						if table%2 == 0 && row == failAt {
							return errAttemptFailed
						}
						time.Sleep(time.Second)
						exported[table] = append(exported[table], row)
						err = term.Note(ctx, row+1)
					}
					return err
				})...)
			}
		}

		runTwice(t, s, job(rows/2), job(-1))

		for table, got := range exported {
			if want := []int{0, 1, 2, 3}; !slices.Equal(got, want) {
				t.Errorf("table %d has exported the rows %v, want %v", table, got, want)
			}
		}
	})
}

// Each step waits for NATS to store its result. These waits must not add up.
func TestStopInAnOutageWaitsOnceForAllSteps(t *testing.T) {
	natstest.Medium(t)
	timeStop := func(steps int) (took time.Duration) {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			n, link := joinLink(t, s, "a")
			defer crash(n, link)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()

			_, _ = electionWithGrace(t, n, 0).Once(ctx, time.Hour, func(ctx context.Context, term *election.Term) error {
				began := time.Now()
				time.AfterFunc(time.Second, func() {
					link.Sever()
					time.Sleep(time.Second)
					stop()
				})
				errs := stepsAtOnce(ctx, term, steps, func(context.Context, int) error {
					time.Sleep(2 * time.Second)
					return nil
				})
				took = time.Since(began)

				for i, err := range errs {
					if !errors.Is(err, context.Canceled) {
						t.Errorf("step %d of %d returned %v, want %v", i, steps, err, context.Canceled)
					}
				}
				return errors.Join(errs...)
			})
		})
		return took
	}

	if one, eight := timeStop(1), timeStop(8); one == 0 || eight > one {
		t.Errorf("eight steps ended after %v, want at most the %v of one step", eight, one)
	}
}

// One goroutine reads the progress over a slow link. A second one waits for that read, but only
// until its own deadline.
func TestLastKeepsItsDeadlineBehindAnotherRead(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n, link := joinLink(t, s, "a")
		e := electionWithGrace(t, n, 0)
		_, _ = e.Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { return errAttemptFailed })

		var took time.Duration
		var lastErr error
		natstest.Must(e.RunNow(t.Context(), func(ctx context.Context, term *election.Term) error {
			link.Delay(300 * time.Millisecond)
			defer link.Delay(0)
			var first sync.WaitGroup
			defer first.Wait()
			first.Go(func() { _ = term.Last(ctx, new(int)) })
			time.Sleep(time.Millisecond)

			began := time.Now()
			lastErr = term.Last(natstest.Within(t, 100*time.Millisecond), new(int))
			took = time.Since(began)
			return nil
		}))(t)

		if !errors.Is(lastErr, context.DeadlineExceeded) {
			t.Errorf("Last = %v, want %v", lastErr, context.DeadlineExceeded)
		}
		if want := 100 * time.Millisecond; took != want {
			t.Errorf("Last returned after %v, want %v", took, want)
		}
	})
}
