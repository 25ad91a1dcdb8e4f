package election_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// every is a schedule: each multiple of a time.
type every time.Duration

func (d every) Next(t time.Time) time.Time {
	return t.Truncate(time.Duration(d)).Add(time.Duration(d))
}

// TestEach: five processes follow a schedule, and each third job ends its process in the middle.
// Every time of the schedule is done to the end once, or together with the one before it.
func TestEach(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var mu sync.Mutex // guards the fields below
		began, ended, running := map[time.Time]int{}, map[time.Time]int{}, 0
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var wg sync.WaitGroup
		var host func(i int)
		host = func(i int) {
			n, link := joinLink(t, s, fmt.Sprint("host-", i))
			life, die := context.WithCancel(ctx)
			defer die()
			err := electionWithGrace(t, n, 0).Each(life, every(20*time.Second), func(ctx context.Context, _ *election.Term, due time.Time) error {
				mu.Lock()
				began[due]++
				first := began[due] == 1
				running++
				if running > 1 {
					t.Errorf("%d jobs at a time for %v", running, due)
				}
				mu.Unlock()
				defer func() { mu.Lock(); running--; mu.Unlock() }()
				if first && due.Unix()/20%3 == 0 {
					link.Sever()
					<-ctx.Done()
					die()
					return nil
				}
				time.Sleep(3 * time.Second)
				mu.Lock()
				ended[due]++
				mu.Unlock()
				return errors.New("a failure is no reason to do it again")
			})
			if life.Err() == nil {
				t.Errorf("Each of host %d ended with %v", i, err)
			}
			if ctx.Err() == nil {
				wg.Go(func() { host(i + 5) }) // it is started again
			}
		}
		for i := range 5 {
			wg.Go(func() { host(i) })
		}
		time.Sleep(10 * time.Minute)
		stop()
		wg.Wait()
		if len(ended) < 20 || len(began) > 31 {
			t.Errorf("%d of 30 times were done, %d begun", len(ended), len(began))
		}
		for due, n := range ended {
			if n != 1 {
				t.Errorf("the job of %v was done %d times", due, n)
			}
		}
	})
}

// Several times of the schedule pass while there is no process. The job is done once for all of them when a
// process comes.
func TestEachCatchesUp(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		follow := func(pid string, d time.Duration) (done []time.Time) {
			ctx := within(t, d)
			err := electionWithGrace(t, join(t, s, pid), 0).Each(ctx, every(time.Minute), func(_ context.Context, _ *election.Term, due time.Time) error {
				done = append(done, due)
				return nil
			})
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Each = %v, want to end with its context", err)
			}
			return done
		}
		time.Sleep(10 * time.Second)
		if done := follow("a", 2*time.Minute); len(done) != 2 {
			t.Errorf("in two minutes the job was done for %v", done)
		}
		time.Sleep(5 * time.Minute)
		if done := follow("b", 30*time.Second); len(done) != 1 {
			t.Errorf("after five minutes without anybody the job was done for %v, want once", done)
		}
	})
}

type never struct{}

func (never) Next(time.Time) time.Time { return time.Time{} }

func TestEachEndsWithItsSchedule(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		err := electionWithGrace(t, join(t, s, "a"), 0).Each(t.Context(), never{}, nil)
		if !errors.Is(err, election.ErrNoTime) {
			t.Errorf("Each of a schedule without a time = %v, want ErrNoTime", err)
		}
	})
}

// A requestingSchedule calls ask before Next returns for the third time, which is the first after
// the new job has been stored. It then gives a request to the leader time to arrive.
type requestingSchedule struct {
	every
	ask   func()
	calls *int
}

// String keeps Each from calling Next for a checksum.
func (requestingSchedule) String() string { return "asked" }

func (a requestingSchedule) Next(t time.Time) time.Time {
	*a.calls++
	if *a.calls == 3 {
		a.ask()
		time.Sleep(time.Second)
	}
	return a.every.Next(t)
}

// A term ends just after it found nothing due. When the process leads again, the job is done, and then it is
// done in time again.
func TestEachStaysOnScheduleAfterALostTerm(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const minute = time.Minute
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithPriority(t, join(t, s, "b"), 1, true)
		begin := time.Now().Truncate(15 * minute)
		ask := func() {
			next := campaignInBackground(t, b)
			go func() {
				term := <-next
				time.Sleep(time.Until(begin.Add(29 * minute)))
				resign(t, term)
			}()
		}
		ctx, cancel := context.WithDeadline(t.Context(), begin.Add(31*minute))
		defer cancel()
		var did []time.Duration
		err := a.Each(ctx, requestingSchedule{every(15 * minute), ask, new(int)}, func(context.Context, *election.Term, time.Time) error {
			did = append(did, time.Since(begin).Truncate(minute))
			return nil
		})
		if !errors.Is(err, context.DeadlineExceeded) || !slices.Equal(did, []time.Duration{29 * minute, 30 * minute}) {
			t.Errorf("Each = %v; the job was done after %v, want 29 and 30 minutes", err, did)
		}
	})
}

// Three processes follow a schedule. One of them leads when the schedule begins, and then only those that do the job
// lead, however rare it is: each term is a line of the history.
func TestEachLeadsOnlyForItsRuns(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, cancel := context.WithTimeout(t.Context(), 23*time.Minute)
		defer cancel()
		var terms []uint64 // one job at a time
		var wg sync.WaitGroup
		for _, pid := range []string{"a", "b", "c"} {
			e := electionWithGrace(t, joinFor(t, s, pid, time.Minute), 0)
			wg.Go(func() {
				err := e.Each(ctx, every(11*time.Minute), func(_ context.Context, term *election.Term, due time.Time) error {
					terms = append(terms, term.Number())
					time.Sleep(time.Duration(due.Minute()) * time.Second)
					return nil
				})
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Each = %v", err)
				}
			})
		}
		wg.Wait()
		if !slices.Equal(terms, []uint64{2, 3}) {
			t.Errorf("the jobs were done in terms %v, want 2 and 3", terms)
		}
	})
}

// The server forgets everything between two times of a schedule. The job is done at the next time all the same.
func TestEachInANewBucket(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		time.Sleep(time.Minute) // past midnight
		time.AfterFunc(time.Minute, func() { deleteBucket(t, s) })
		ctx := within(t, 15*time.Minute)
		jobs := 0
		err := electionWithGrace(t, join(t, s, "a"), 0).Each(ctx, every(15*time.Minute), func(context.Context, *election.Term, time.Time) error { jobs++; return nil })
		if !errors.Is(err, context.DeadlineExceeded) || jobs != 1 {
			t.Errorf("Each = %v after %d jobs, want one", err, jobs)
		}
	})
}

// The processes that do a job end in the middle each time. One line in the log and the list of runs say that it
// was given up, and it is done at the next time of its schedule.
func TestEachLogsAnAbandonedRunOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var log bytes.Buffer
		e := elect(t, join(t, s, "a"), election.Config{Name: "x", Logger: slog.New(slog.NewTextHandler(&log, nil))})
		minutely := every(time.Minute)
		for range election.MaxAttempts {
			node, link := joinLink(t, s, "crashing")
			electionWithGrace(t, node, 0).Each(t.Context(), minutely, func(ctx context.Context, _ *election.Term, _ time.Time) error {
				go crash(node, link)
				<-ctx.Done()
				return ctx.Err()
			})
		}
		ctx := within(t, 90*time.Second)
		done := 0
		err := e.Each(ctx, minutely, func(context.Context, *election.Term, time.Time) error { done++; return nil })
		if !errors.Is(err, context.DeadlineExceeded) || done != 1 {
			t.Errorf("Each = %v after %d jobs, want 1 job", err, done)
		}
		if n := strings.Count(log.String(), "job abandoned after 3 attempts: crashing on "); n != 1 {
			t.Errorf("the log says %d times that the job was given up, want once:\n%s", n, &log)
		}
		runs, err := e.Runs(t.Context())
		if err != nil || len(runs) != 4 || runs[2].Failure != "abandoned after 3 attempts" || runs[3].Failure != "" {
			t.Errorf("Runs = %+v, %v", runs, err)
		}
	})
}

// A foreignContext hides its parent from package context, so contexts derived from it are canceled a little
// later than it is.
type foreignContext struct{ context.Context }

func (foreignContext) Value(any) any { return nil }

// A cancelingSchedule cancels a context when Next is called.
type cancelingSchedule struct {
	every
	end func()
}

// String keeps Each from calling Next for a checksum.
func (cancelingSchedule) String() string { return "ending" }

func (s cancelingSchedule) Next(t time.Time) time.Time {
	s.end()
	return s.every.Next(t)
}

// The context ends just when Each finds that nothing is due. Each returns the cause.
func TestEachReturnsWhyItEnds(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		yearly, e := every(365*24*time.Hour), electionWithGrace(t, join(t, s, "a"), 0)
		if err := e.Each(within(t, time.Minute), cancelingSchedule{yearly, func() {}}, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Each = %v, want it to store its schedule and wait", err)
		}
		for range 10 {
			ctx, cancel := context.WithCancel(t.Context())
			if err := e.Each(foreignContext{ctx}, cancelingSchedule{yearly, cancel}, nil); !errors.Is(err, context.Canceled) {
				t.Fatalf("Each = %v, want the cause of its context", err)
			}
		}
	})
}

// Somebody writes over a record of a schedule. Each goes on when the record is removed, and costs no terms meanwhile.
func TestEachOutlivesAForeignRecord(t *testing.T) {
	natstest.Long(t)
	for _, key := range []string{"e.x.fabric_runs", "c.e.x"} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			time.Sleep(time.Second) // past midnight
			js := natstest.JetStream(t, s.Connect())
			ctx := within(t, 5*time.Minute+time.Second)
			e := electionWithGrace(t, join(t, s, "a"), 0)
			kv := natstest.Must(js.KeyValue(t.Context(), "fab_c_production"))(t)
			time.AfterFunc(30*time.Second, func() {
				if _, err := kv.PutString(t.Context(), key, "mine"); err != nil {
					t.Error(err)
				}
			})
			time.AfterFunc(150*time.Second, func() {
				if err := kv.Delete(t.Context(), key); err != nil {
					t.Error(err)
				}
			})
			var terms []uint64
			err := e.Each(ctx, every(time.Minute), func(_ context.Context, term *election.Term, _ time.Time) error {
				terms = append(terms, term.Number())
				return nil
			})
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: Each = %v, want to end with its context", key, err)
			}
			if len(terms) < 3 || terms[len(terms)-1] > 6 {
				t.Errorf("%s: the jobs of five minutes were done in terms %v", key, terms)
			}
		})
	}
}

// The job gives its term up and returns an error of another node. The schedule goes on.
func TestEachGoesOnAfterAnyErrorOfItsJob(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx := within(t, 90*time.Second)
		jobs := 0
		err := electionWithGrace(t, join(t, s, "a"), 0).Each(ctx, every(time.Minute), func(ctx context.Context, term *election.Term, _ time.Time) error {
			jobs++
			err := term.Resign(ctx)
			<-ctx.Done()
			return errors.Join(fabric.ErrNotCandidate, err)
		})
		if !errors.Is(err, context.DeadlineExceeded) || jobs != election.MaxAttempts {
			t.Errorf("Each = %v after %d jobs", err, jobs)
		}
	})
}
