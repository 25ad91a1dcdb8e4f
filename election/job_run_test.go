package election_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestOnce: three hosts with the same crontab do a job once in each period.
func TestOnce(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var hosts []*election.Election
		for _, pid := range []string{"a", "b", "c"} {
			hosts = append(hosts, electionWithGrace(t, join(t, s, pid), 0))
		}
		for round := range 3 {
			var done, failed atomic.Int32
			var by [3]fabric.PID
			var wg sync.WaitGroup
			for i, e := range hosts {
				wg.Go(func() {
					time.Sleep(time.Duration(i) * 400 * time.Millisecond) // their clocks differ
					run, err := e.Once(t.Context(), 2*time.Minute, func(context.Context, *election.Term) error {
						done.Add(1)
						time.Sleep(10 * time.Second)
						return errors.New("the disk is full")
					})
					if err != nil {
						failed.Add(1) // only who did it has its error
					}
					by[i] = run.PID
					if run.Failure != "the disk is full" || run.Attempt != 1 || run.Ended.Sub(run.Began) < 10*time.Second {
						t.Errorf("round %d: the run is %+v, want a failure after 10 s at the first attempt", round, run)
					}
				})
			}
			wg.Wait()
			if done.Load() != 1 || failed.Load() != 1 || by[0] == "" || by[0] != by[1] || by[1] != by[2] {
				t.Errorf("round %d: the job was done %d times, by %v, and failed %d times", round, done.Load(), by, failed.Load())
			}
			time.Sleep(3 * time.Minute)
		}
		if runs, err := hosts[0].Runs(t.Context()); err != nil || len(runs) != 3 {
			t.Errorf("Runs() = %+v, %v, want three", runs, err)
		}
	})
}

// A host that dies in the middle is replaced. A job that ends every host ends at last itself.
func TestOnceAttempts(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		for i := range election.MaxAttempts + 1 {
			n, link := joinLink(t, s, fmt.Sprint("host-", i))
			began := false
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			run, err := electionWithGrace(t, n, 0).Once(ctx, time.Hour, func(ctx context.Context, _ *election.Term) error {
				began = true
				link.Sever()
				<-ctx.Done()
				cancel() // the host is gone
				return nil
			})
			cancel()
			switch last := i == election.MaxAttempts; {
			case last && (began || !errors.Is(err, election.ErrGivenUp)):
				t.Errorf("after %d attempts Once = %+v, %v, and began: %t; want ErrGivenUp", i, run, err, began)
			case !last && (!began || run.Attempt != i+1):
				t.Errorf("host %d: Once = %+v, %v, and began: %t; want attempt %d", i, run, err, began, i+1)
			}
		}
	})
}

// The server goes away just when the job has ended, and the lease runs out. The job is not done again, and the process
// that did it returns its error.
func TestJobEndsDuringAnOutage(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		each   bool
		away   time.Duration
		result error
	}{
		{false, ttl + time.Second, nil},
		{false, ttl + time.Second, errors.New("the disk is full")},
		{false, time.Minute, nil},
		{true, ttl + time.Second, nil},
	} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			time.Sleep(time.Second) // a minute has just begun
			n, link := joinLink(t, s, "a")
			e, jobs := electionWithGrace(t, n, 0), 0
			job := func(context.Context, *election.Term) error {
				jobs++
				link.Cut()
				time.AfterFunc(tt.away, link.Heal)
				return tt.result
			}
			var run election.Run
			var err error
			want := tt.result
			if tt.each {
				want = context.DeadlineExceeded
				err = e.Each(within(t, 90*time.Second), every(time.Minute), func(ctx context.Context, term *election.Term, _ time.Time) error { return job(ctx, term) })
			} else {
				run, err = e.Once(within(t, 5*time.Minute), time.Hour, job)
			}
			if (run.Failure == "") != (tt.result == nil) || !errors.Is(err, want) || jobs != 1 {
				t.Errorf("%+v: it ends with %+v, %v after %d jobs, want one", tt, run, err, jobs)
			}
			if runs, err := e.Runs(within(t, time.Minute)); err != nil || len(runs) != 1 || runs[0].Ended.IsZero() {
				t.Errorf("%+v: the runs are %+v, %v, want one that has ended", tt, runs, err)
			}
		})
	}
}

// The server's clock showed a later year when the last jobs began, and was set back. The next job does not wait for
// that year.
func TestClockSetBack(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := electionWithGrace(t, join(t, s, "a"), 0)
		later := func(broken int) { // broken: how often the job was interrupted
			t.Helper()
			at := time.Now().AddDate(1, 0, 0)
			r := election.Run{PID: "a", Began: at, Ended: at, Attempt: 1, Due: at}
			if broken > 0 {
				r.Attempt, r.Ended = broken, time.Time{}
			}
			storeJobRecord(t, e, map[string]any{"since": at.Add(-time.Hour), "runs": []election.Run{r}})
		}
		for _, broken := range []int{0, 1, election.MaxAttempts} {
			later(broken)
			jobs := 0
			for range 6 { // in five minutes
				_, err := e.Once(t.Context(), 2*time.Minute, func(context.Context, *election.Term) error { jobs++; return nil })
				if err != nil && (broken < election.MaxAttempts || !errors.Is(err, election.ErrGivenUp)) {
					t.Errorf("Once = %v", err)
				}
				time.Sleep(time.Minute)
			}
			if jobs < 2 || jobs > 3 { // an interrupted run is resumed at once
				t.Errorf("Once did %d jobs in five minutes, want one in two minutes", jobs)
			}
			later(broken)
			jobs = 0
			if err := e.Each(within(t, 150*time.Second), every(time.Minute), func(context.Context, *election.Term, time.Time) error { jobs++; return nil }); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Each = %v", err)
			}
			if jobs < 2 || jobs > 4 { // an interrupted run is resumed at once
				t.Errorf("Each did %d jobs in two and a half minutes, want one a minute", jobs)
			}
		}
	})
}

// The server's clock was a little more than a day ahead when the last job began, and was set back. Jobs that are done
// since then count, also when the time of that job comes near.
func TestClockSetBackByADay(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e, jobs := electionWithGrace(t, join(t, s, "a"), 0), 0
		at := time.Now().Add(24*time.Hour + 5*time.Minute)
		storeJobRecord(t, e, map[string]any{"runs": []election.Run{{PID: "a", Began: at, Ended: at, Attempt: 1}}})
		for range 12 {
			natstest.Must(e.Once(t.Context(), time.Minute, func(context.Context, *election.Term) error { jobs++; return nil }))(t)
			time.Sleep(time.Minute + time.Second)
		}
		if jobs != 11 {
			t.Errorf("%d jobs in 12 minutes, want 11", jobs)
		}
	})
}

// storeJobRecord stores the record of a job's runs.
func storeJobRecord(t *testing.T, e *election.Election, record any) {
	t.Helper()
	data := natstest.Must(json.Marshal(record))(t)
	term := campaign(t, e)
	put(t, term, "fabric_runs", string(data))
	resign(t, term)
}

// TestUpdatesUseUpNoAttempt: a job takes longer than the time between two updates, and each update tells its process to
// end. The job is not given up for that, and is done when a process has the time.
func TestUpdatesUseUpNoAttempt(t *testing.T) {
	natstest.Gate(t)
	const work = time.Minute
	for _, job := range []string{"Once", "Each"} {
		for _, how := range []string{"context", "Leave", "AskResign"} {
			natstest.RunBubble(t, job+" "+how, func(t *testing.T, s *natstest.Server) {
				done := 0
				run := func(ctx context.Context, e *election.Election) {
					f := func(ctx context.Context, _ *election.Term) error {
						select {
						case <-time.After(work):
							done++
							return nil
						case <-ctx.Done():
							return ctx.Err()
						}
					}
					if job == "Once" {
						_, _ = e.Once(ctx, time.Hour, f)
						return
					}
					_ = e.Each(ctx, every(time.Hour), func(ctx context.Context, t *election.Term, _ time.Time) error { return f(ctx, t) })
				}
				if job == "Each" { // the schedule begins
					n := join(t, s, "first")
					run(within(t, time.Second), electionWithGrace(t, n, 0))
					leave(t, n)
					time.Sleep(time.Hour)
				}
				for i := range election.MaxAttempts + 1 {
					n := join(t, s, fmt.Sprint("host-", i))
					e := electionWithGrace(t, n, 0)
					ctx, cancel := context.WithCancel(t.Context())
					ended := make(chan struct{})
					go func() { run(ctx, e); close(ended) }()
					time.Sleep(work / 2)
					switch how {
					case "AskResign":
						natstest.Must(e.AskResign(t.Context()))(t)
					case "Leave":
						leave(t, n)
					}
					cancel()
					<-ended
					leave(t, n)
				}
				e := electionWithGrace(t, join(t, s, "last"), 0)
				run(within(t, 2*work), e)
				runs, err := e.Runs(t.Context())
				if err != nil || done != 1 {
					t.Fatalf("the job was done %d times, want once; %+v, %v", done, runs, err)
				}
				for i, r := range runs {
					if last := i == len(runs)-1; r.Attempt != 1 || r.Ended.IsZero() == last || r.Interrupted.IsZero() != last {
						t.Errorf("run %d of %d is %+v, want the first attempt", i, len(runs), r)
					}
				}
			})
		}
	}
}
