package election_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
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
	check := func(t *testing.T, node *fabric.Node) {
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

		runTwice(t, node, job(rows/2), job(-1))

		for table, got := range exported {
			if want := []int{0, 1, 2, 3}; !slices.Equal(got, want) {
				t.Errorf("table %d has exported the rows %v, want %v", table, got, want)
			}
		}
	}

	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) { check(t, join(t, s, "a")) })
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) { check(t, joinCluster(t, c, "a", 0)) })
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

func TestOneWriteTakesAllWaitingSteps(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const steps, maxWrites = 50, 5
		disk := s.SlowDisk(natstest.BucketWrites, 5*time.Millisecond)
		var ran atomic.Int32
		work := func(context.Context, int) error {
			ran.Add(1)
			time.Sleep(100 * time.Millisecond)
			return nil
		}

		runTwice(t, join(t, s, "a"), func(ctx context.Context, term *election.Term) error {
			before := disk.Stored()
			natstest.Check(t, errors.Join(stepsAtOnce(ctx, term, steps, work)...))
			if writes := disk.Stored() - before; writes > maxWrites {
				t.Errorf("%d steps took %d writes, want at most %d", steps, writes, maxWrites)
			}
			return errAttemptFailed
		}, func(ctx context.Context, term *election.Term) error {
			return errors.Join(stepsAtOnce(ctx, term, steps, work)...)
		})

		if got := ran.Load(); got != steps {
			t.Errorf("%d steps ran in both attempts, want %d", got, steps)
		}
	})
}

// A run has more steps than fit. None does its work in vain, also not in a retry.
func TestStepsBeyondTheLimitDoNotRun(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct{ steps, atOnce, resultBytes, minStored int }{
		"large results in sequence":    {steps: 80, atOnce: 1, resultBytes: 1000, minStored: 62},
		"identifiers, in batches":      {steps: 1280, atOnce: 128, resultBytes: 36, minStored: 950},
		"small results, all at a time": {steps: 3000, atOnce: 3000, resultBytes: 2, minStored: 2000},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var ran, stored atomic.Int32
			job := func(ctx context.Context, term *election.Term) error {
				stored.Store(0)
				var batch sync.WaitGroup
				for i := range tt.steps {
					batch.Go(func() {
						_, err := election.Step(ctx, term, fmt.Sprint(i), func(context.Context) (string, error) {
							ran.Add(1)
							time.Sleep(time.Millisecond)
							return strings.Repeat("x", tt.resultBytes), nil
						})
						if err == nil {
							stored.Add(1)
						} else if !errors.Is(err, election.ErrTooLarge) {
							t.Errorf("step %d returned %v, want %v", i, err, election.ErrTooLarge)
						}
					})
					if (i+1)%tt.atOnce == 0 {
						batch.Wait()
					}
				}
				return nil
			}

			runTwice(t, join(t, s, "a"), func(ctx context.Context, term *election.Term) error {
				return errors.Join(job(ctx, term), errAttemptFailed)
			}, job)

			if ran.Load() != stored.Load() {
				t.Errorf("%d steps ran, want only the %d that were stored", ran.Load(), stored.Load())
			}
			if got := int(stored.Load()); got < tt.minStored || got == tt.steps {
				t.Errorf("%d of %d steps were stored, want at least %d, but not all", got, tt.steps, tt.minStored)
			}
		})
	}
}

// A list takes most of the room, and one result is too large. Neither keeps small steps from running.
func TestLargeResultsRefuseNoSmallStep(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		natstest.Must(electionWithGrace(t, join(t, s, "a"), 0).Once(t.Context(), time.Hour, func(ctx context.Context, term *election.Term) error {
			large := func(context.Context) (string, error) {
				time.Sleep(time.Second)
				return strings.Repeat("x", 40<<10), nil
			}
			natstest.Must(election.Step(ctx, term, "list", large))(t)

			tooLarge := natstest.Go(func() error {
				_, err := election.Step(ctx, term, "second list", large)
				return err
			})
			small := stepsAtOnce(ctx, term, 200, func(context.Context, int) error {
				time.Sleep(time.Second)
				return nil
			})
			if err := <-tooLarge; !errors.Is(err, election.ErrTooLarge) {
				t.Errorf("the second list returned %v, want %v", err, election.ErrTooLarge)
			}
			return errors.Join(small...)
		}))(t)
	})
}
