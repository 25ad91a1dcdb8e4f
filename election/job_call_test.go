package election_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/election/crontab"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// joinCluster joins as a job's host, with connections to the server home.
func joinCluster(t *testing.T, c *memcluster.Cluster, pid string, home int) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{
		Cluster: "c", PID: fabric.PID(pid), NATS: c.Link(home).Options(), Logger: natstest.Logger(t, pid), Guest: true, Lease: election.JobLease,
	}
	node := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
	t.Cleanup(func() { leave(t, node) })
	return node
}

// Each job returns nil. It gets a request after 2 s, and the node's FinishTimeout is 5 s.
func TestNilCountsOnlyUnderALiveContext(t *testing.T) {
	natstest.Medium(t)
	shutdown := func(h *jobHosts) { h.hosts["a"].cancel() }
	cancel := func(h *jobHosts) { natstest.Must(h.operator.AskCancel(h.t.Context()))(h.t) }
	cancelInShutdown := func(h *jobHosts) {
		shutdown(h)
		h.at(3)
		cancel(h)
	}

	for name, tt := range map[string]struct {
		request     func(*jobHosts)
		takes       time.Duration
		held        bool
		result      string
		returnsAt   time.Duration
		askedToStop bool
	}{
		"a short job":                    {request: shutdown, takes: 6 * time.Second, result: "ok", returnsAt: 6 * time.Second},
		"a long job":                     {request: shutdown, takes: 20 * time.Second, result: "interrupted", returnsAt: 7 * time.Second},
		"a long job under Held":          {request: shutdown, takes: 20 * time.Second, held: true, result: "ok", returnsAt: 20 * time.Second, askedToStop: true},
		"a canceled job":                 {request: cancel, takes: 6 * time.Second, result: "canceled", returnsAt: 2 * time.Second},
		"a canceled job under Held":      {request: cancel, takes: 6 * time.Second, held: true, result: "ok", returnsAt: 6 * time.Second, askedToStop: true},
		"a job canceled during its stop": {request: cancelInShutdown, takes: 6 * time.Second, result: "canceled", returnsAt: 3 * time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var took time.Duration
			h := newJobHosts(t, s, election.Config{}, func(ctx context.Context, _ *election.Term) error {
				if tt.held {
					ctx = fabric.Held(ctx)
				}
				began := time.Now()
				_ = pause.For(ctx, tt.takes)
				took = time.Since(began)
				return nil
			})
			defer h.stopAll()
			a := h.callOnce("a", time.Hour)
			h.at(2)

			tt.request(h)
			<-a.ended

			if run := h.lastRun(); run.Result() != tt.result || run.AskedToStop != tt.askedToStop {
				t.Errorf("the run is %+v, want %q with AskedToStop %t", run, tt.result, tt.askedToStop)
			}
			if got := took.Round(time.Second); got != tt.returnsAt {
				t.Errorf("the job returned after %v, want %v", got, tt.returnsAt)
			}
		})
	}
}

// A step gives up when its context ends, and returns nil.
func TestStepThatGivesUpIsNotFinished(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		rows := 0
		job := func(ctx context.Context, term *election.Term) error {
			_, err := election.Step(ctx, term, "export", func(ctx context.Context) (int, error) {
				for rows < 20 && pause.For(ctx, time.Second) == nil {
					rows++
				}
				return rows, nil
			})
			return err
		}
		e := electionWithGrace(t, join(t, s, "a"), 0)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		time.AfterFunc(time.Second, stop)

		_, _ = e.Once(ctx, time.Hour, job)
		natstest.Must(e.Once(t.Context(), time.Hour, job))(t)

		if rows != 20 {
			t.Errorf("%d rows were exported, want 20", rows)
		}
	})
}

// checkNoStepRepeats stops a job of many steps on first, and lets second finish it. As in an
// errgroup, the first error cancels all steps. The job takes that for the end of its work.
func checkNoStepRepeats(t *testing.T, first, second *fabric.Node, stop func(cancel func())) {
	const workers, stepsEach = 8, 8
	var calls [workers][stepsEach]int
	job := func(ctx context.Context, term *election.Term) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var group sync.WaitGroup
		for w := range workers {
			group.Go(func() {
				for i := range stepsEach {
					_, err := election.Step(ctx, term, fmt.Sprint(w, "-", i), func(ctx context.Context) (int, error) {
						calls[w][i]++
						return i, pause.For(ctx, 2*time.Second+time.Duration(w)*300*time.Millisecond)
					})
					if err != nil {
						cancel()
						return
					}
				}
			})
		}
		group.Wait()
		return nil
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stopped := natstest.Go(func() error {
		_, err := electionWithGrace(t, first, 0).Once(ctx, time.Hour, job)
		return err
	})
	time.Sleep(5 * time.Second)

	stop(cancel)
	if err := <-stopped; err == nil {
		t.Error("the stopped job has succeeded, want it interrupted")
	}
	natstest.Must(electionWithGrace(t, second, 0).Once(t.Context(), time.Hour, job))(t)

	for w, ofWorker := range calls {
		for i, n := range ofWorker {
			if n != 1 {
				t.Errorf("step %d-%d ran %d times, want 1", w, i, n)
			}
		}
	}
}

func TestNoStepRepeatsAfterAGracefulStop(t *testing.T) {
	natstest.Medium(t)
	natstest.RunBubble(t, "a canceled context", func(t *testing.T, s *natstest.Server) {
		s.SlowDisk(natstest.BucketWrites, 5*time.Millisecond)
		checkNoStepRepeats(t, join(t, s, "a"), join(t, s, "b"), func(cancel func()) { cancel() })
	})
	natstest.RunBubble(t, "Leave", func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		checkNoStepRepeats(t, a, join(t, s, "b"), func(func()) { leave(t, a) })
	})
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			checkNoStepRepeats(t, joinCluster(t, c, "a", 0), joinCluster(t, c, "b", 1), func(cancel func()) { cancel() })
		})
	})
}

// checkInvoicesSurvive runs a job that publishes an invoice in each step to a stream with one
// replica. After the third, outage makes that stream unavailable, and returns what ends the outage.
func checkInvoicesSurvive(t *testing.T, node *fabric.Node, js jetstream.JetStream, outage func() (end func())) {
	const invoices = 10
	var ended sync.WaitGroup
	defer ended.Wait()
	begin := sync.OnceFunc(func() {
		end := outage()
		ended.Go(func() {
			time.Sleep(time.Second)
			end()
		})
	})

	run, err := electionWithGrace(t, node, 0).Once(t.Context(), time.Hour, func(ctx context.Context, term *election.Term) error {
		for i := range invoices {
			_, err := election.Step(ctx, term, fmt.Sprint(i), func(ctx context.Context) (bool, error) {
				time.Sleep(5 * time.Second)
				if i == 3 {
					begin()
				}
				_, err := js.Publish(ctx, "invoices", nil, jetstream.WithMsgID(fmt.Sprint(i)))
				return true, err
			})
			if err != nil {
				return err
			}
		}
		return nil
	})

	if err != nil || run.Continues.IsZero() {
		t.Errorf("Once = %+v, %v, want a resumed run that has succeeded", run, err)
	}
	stream := natstest.Must(js.Stream(t.Context(), "INVOICES"))(t)
	if got := stream.CachedInfo().State.Msgs; got != invoices {
		t.Errorf("%d invoices are stored, want %d", got, invoices)
	}
}

func invoiceStream(t *testing.T, node *fabric.Node) jetstream.JetStream {
	js := natstest.Must(node.JetStream(t.Context()))(t)
	t.Cleanup(js.Conn().Close)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "INVOICES", Subjects: []string{"invoices"}})
	return js
}

func TestJobIsResumedAfterAServerRestart(t *testing.T) {
	natstest.Medium(t)
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a", func(c *fabric.Config) { c.Guest, c.Lease = true, election.JobLease })
		checkInvoicesSurvive(t, node, invoiceStream(t, node), func() func() {
			s.Stop()
			return s.Start
		})
	})

	// The job's host is connected to another server, so none of its connections breaks.
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			invoiceStream(t, joinCluster(t, c, "admin", 0))
			server := c.LeaderOf("INVOICES")
			node := joinCluster(t, c, "a", (server+1)%3)
			checkInvoicesSurvive(t, node, invoiceStream(t, node), func() func() {
				c.Stop(server)
				time.Sleep(time.Second) // until the others know of it, a call would only time out
				return func() { c.Start(server) }
			})
		})
	})
}

// A job always fails for a reason of its own.
func TestOutagesRepeatAFailingJobOnlyUpToTheLimit(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		during func(*natstest.Link, jetstream.JetStream)
		calls  int
	}{
		"no outage during the run":      {func(*natstest.Link, jetstream.JetStream) {}, 1},
		"all connections break":         {func(l *natstest.Link, _ jetstream.JetStream) { l.Kill() }, election.MaxAttempts},
		"only the stream client breaks": {func(_ *natstest.Link, js jetstream.JetStream) { _ = js.Conn().ForceReconnect() }, election.MaxAttempts},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			node, link := joinLink(t, s, "a", func(c *fabric.Config) { c.Guest, c.Lease = true, election.JobLease })
			js := invoiceStream(t, node)
			link.Kill() // an outage before the run does not count
			time.Sleep(10 * time.Second)

			calls := 0
			run, err := electionWithGrace(t, node, 0).Once(t.Context(), time.Hour, func(context.Context, *election.Term) error {
				calls++
				tt.during(link, js)
				time.Sleep(10 * time.Second)
				return errDiskFull
			})

			if !errors.Is(err, errDiskFull) || run.Failure != errDiskFull.Error() {
				t.Errorf("Once = %+v, %v, want a run that has stored %v", run, err, errDiskFull)
			}
			if calls != tt.calls {
				t.Errorf("the job was called %d times, want %d", calls, tt.calls)
			}
		})
	}
}

// The error of a missing stream looks like an outage, and each new checkpoint resets the attempts.
func TestJobWithoutItsStreamFailsDespiteNewCheckpoints(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a")
		js := invoiceStream(t, node)

		calls := 0
		run, err := electionWithGrace(t, node, 0).Once(within(t, 2*time.Minute), time.Hour, func(ctx context.Context, term *election.Term) error {
			calls++
			natstest.Check(t, term.Note(ctx, time.Now()))
			_, err := js.Publish(ctx, "misspelled", nil)
			return err
		})

		if !errors.Is(err, jetstream.ErrNoStreamResponse) || run.Result() != "failed" {
			t.Errorf("after %d calls, Once = %q, %v, want a run that has failed for lack of the stream", calls, run.Result(), err)
		}
	})
}

func TestLossyValuesAreRefusedAtOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		type batch struct{ ids []int }
		natstest.Must(electionWithGrace(t, join(t, s, "a"), 0).Once(t.Context(), time.Hour, func(ctx context.Context, term *election.Term) error {
			_, ofField := election.Step(ctx, term, "field", func(context.Context) (batch, error) { return batch{ids: []int{1}}, nil })
			_, ofAny := election.Step(ctx, term, "any", func(context.Context) (any, error) { return int64(1<<62 + 1), nil })

			for name, err := range map[string]error{"a field": ofField, "an any": ofAny, "a checkpoint": term.Note(ctx, batch{ids: []int{1}})} {
				if !errors.Is(err, election.ErrStep) {
					t.Errorf("%s: the error is %v, want %v", name, err, election.ErrStep)
				}
			}
			return nil
		}))(t)
	})
}

func TestNoteAcceptsANilListOrMap(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		natstest.Must(electionWithGrace(t, join(t, s, "a"), 0).Once(t.Context(), time.Hour, func(ctx context.Context, term *election.Term) error {
			natstest.Check(t, term.Note(ctx, new(map[string]int)))
			natstest.Check(t, term.Note(ctx, &[]int{1}))
			natstest.Check(t, term.Note(ctx, new([]int)))

			list := []int{2}
			natstest.Check(t, term.Last(ctx, &list))
			if len(list) != 0 {
				t.Errorf("Last = %v, want an empty list", list)
			}
			return nil
		}))(t)
	})
}

// Fake time begins at midnight in UTC, which is 19:00 on the day before in New York.
func TestDueIsInTheZoneOfTheSchedule(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		schedule := natstest.Must(crontab.Parse("CRON_TZ=America/New_York 1 19 * * *"))(t)
		e := elect(t, join(t, s, "a"), election.Config{Name: "report", Attempts: 2})

		var got []string
		_ = e.Each(within(t, 2*time.Minute), schedule, func(_ context.Context, _ *election.Term, due time.Time) error {
			got = append(got, due.Format(time.DateTime))
			return errDiskFull
		})

		if want := "1999-12-31 19:01:00"; len(got) != 2 || got[0] != want || got[1] != want {
			t.Errorf("the attempts were due at %q, want twice %q", got, want)
		}
	})
}
