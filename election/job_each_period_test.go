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
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A digest is a job of two steps, which records the periods that it has finished. Its times are
// seconds after midnight.
type digest struct {
	midnight time.Time
	failsAt  atomic.Int64 // the second step fails in the period that ends then
	hangsAt  atomic.Int64 // the second step waits for its context in the period that ends then
	counts   atomic.Int64 // the calls of the first step

	mu       sync.Mutex // guards finished
	finished []string
}

func (d *digest) send(ctx context.Context, term *election.Term, from, to time.Time) error {
	_, err := election.Step(ctx, term, "count", func(context.Context) (int64, error) { return d.counts.Add(1), nil })
	if err != nil {
		return err
	}

	start, end := int64(from.Sub(d.midnight).Seconds()), int64(to.Sub(d.midnight).Seconds())
	switch end {
	case d.failsAt.Load():
		return errDiskFull
	case d.hangsAt.Load():
		<-ctx.Done()
		return ctx.Err()
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.finished = append(d.finished, fmt.Sprint(start, "-", end))
	return nil
}

func (d *digest) periods() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.finished)
}

// periodHosts are the hosts of a digest.
type periodHosts struct {
	*jobHosts
	digest *digest
}

// newPeriodHosts returns hosts with the default settings. The caller must defer stopAll.
func newPeriodHosts(t *testing.T, s *natstest.Server) periodHosts {
	return periodHosts{jobHosts: newJobHosts(t, s, election.Config{}, nil), digest: &digest{midnight: time.Now()}}
}

// cover starts a process that sends the digest of each period.
func (h periodHosts) cover(pid string, period time.Duration) {
	h.start(pid, func(ctx context.Context, e *election.Election, host *jobHost) {
		host.err = e.EachPeriod(ctx, election.Every(period), h.digest.send)
	})
}

// derive starts a process that calls Each every minute, and derives the period from the due time.
func (h periodHosts) derive(pid string) {
	h.start(pid, func(ctx context.Context, e *election.Election, host *jobHost) {
		host.err = e.Each(ctx, election.Every(time.Minute), func(ctx context.Context, term *election.Term, due time.Time) error {
			return h.digest.send(ctx, term, due.Add(-time.Minute), due)
		})
	})
}

func (h periodHosts) timeOf(seconds time.Duration) time.Time {
	return h.midnight.Add(seconds * time.Second)
}

func (h periodHosts) pause() {
	h.t.Helper()
	natstest.Must(h.operator.PauseJob(h.t.Context(), 0, ""))(h.t)
}

func (h periodHosts) resume() {
	h.t.Helper()
	natstest.Check(h.t, h.operator.ResumeJob(h.t.Context()))
}

func (h periodHosts) reset(seconds time.Duration) {
	h.t.Helper()
	natstest.Check(h.t, h.operator.ResetJob(h.t.Context(), h.timeOf(seconds)))
}

// expectPeriods checks the finished periods, such as "0-60 60-120".
func (h periodHosts) expectPeriods(want string) {
	h.t.Helper()
	if got := strings.Join(h.digest.periods(), " "); got != want {
		h.t.Errorf("after %v, the finished periods are %q, want %q", time.Since(h.midnight), got, want)
	}
}

// expectCounts checks how often the first step has run.
func (h periodHosts) expectCounts(want int64) {
	h.t.Helper()
	if got := h.digest.counts.Load(); got != want {
		h.t.Errorf("the first step has run %d times, want %d", got, want)
	}
}

// runPeriodScripts runs each script in a bubble of its own.
func runPeriodScripts(t *testing.T, scripts map[string]func(periodHosts)) {
	for name, script := range scripts {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newPeriodHosts(t, s)
			defer h.stopAll()
			script(h)
		})
	}
}

func TestEachPeriodMakesUpDowntime(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newPeriodHosts(t, s)
		defer h.stopAll()
		h.at(40)
		h.cover("a", time.Minute)
		h.at(70)
		h.stop("a")
		h.expectPeriods("0-60")

		h.at(250)
		h.cover("b", time.Minute)
		h.at(255)

		h.expectPeriods("0-60 60-120 120-180 180-240")
		h.expectResults("ok ok ok ok")
		job := natstest.Must(h.operator.Job(t.Context()))(t)
		if got, want := job.Covered(), h.timeOf(240); !got.Equal(want) {
			t.Errorf("Covered = %v, want %v", got, want)
		}
	})
}

func TestPeriodsHaveNoGap(t *testing.T) {
	natstest.Medium(t)
	runPeriodScripts(t, map[string]func(periodHosts){
		"a period fails for longer than the next two": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.cover("b", time.Minute)
			h.at(190)
			h.expectPeriods("")

			h.digest.failsAt.Store(0)
			h.at(230)
			h.expectPeriods("0-60 60-120 120-180")
			h.expectCounts(3)
		},
		"its host crashes": func(h periodHosts) {
			h.digest.hangsAt.Store(60)
			h.cover("a", time.Minute)
			h.cover("b", time.Minute)
			h.at(70)
			h.digest.hangsAt.Store(0)
			h.crashLastRunner()
			h.at(130)
			h.expectPeriods("0-60 60-120")
			h.expectCounts(2)
		},
		"NATS is down": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(50)
			h.server.Stop()
			h.at(185)
			h.server.Start()
			h.at(235)
			h.expectPeriods("0-60 60-120 120-180")
		},
		"the job is paused": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.pause()
			h.at(190)
			h.expectPeriods("0-60")

			h.resume()
			h.at(195)
			h.expectPeriods("0-60 60-120 120-180")
		},
		"the schedule changes, and changes back": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.cover("b", 3*time.Minute)
			h.at(190)
			h.stop("b")
			h.at(250)
			h.expectPeriods("0-60 60-180 180-240")
		},
		"the bucket is lost": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.cover("b", time.Minute)
			h.at(110)
			deleteBucket(h.t, h.server)
			h.at(190)
			h.expectPeriods("0-60 60-120 120-180")
		},
		"the bucket is lost during a backlog, and a new host stores the job first": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.hosts["a"].link.Cut()
			h.at(190)
			deleteBucket(h.t, h.server)
			h.cover("b", time.Minute)
			h.at(225)
			h.expectPeriods("0-60")

			h.hosts["a"].link.Heal()
			h.at(295)
			h.expectPeriods("0-60 60-120 120-180 180-240")
		},
	})
}

// Each server is killed in turn while periods of ten seconds end.
func TestPeriodsHaveNoGapOnThreeServers(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		d := &digest{midnight: time.Now().Truncate(24 * time.Hour)}
		ctx, cancel := context.WithCancel(t.Context())
		var hosts sync.WaitGroup
		defer hosts.Wait()
		defer cancel()
		for i := range memcluster.Size {
			e := elect(t, joinCluster(t, c, fmt.Sprint("host-", i), i), election.Config{Name: "digest"})
			hosts.Go(func() { _ = e.EachPeriod(ctx, election.Every(10*time.Second), d.send) })
		}
		time.Sleep(15 * time.Second)

		for i := range memcluster.Size {
			c.Kill(i)
			time.Sleep(15 * time.Second)
			c.Start(i)
			c.AwaitReady()
		}
		end := fmt.Sprint("-", int64(time.Since(d.midnight).Truncate(10*time.Second).Seconds()))
		caughtUp := func(period string) bool { return strings.HasSuffix(period, end) }
		for deadline := time.Now().Add(3 * election.JobLease); !slices.ContainsFunc(d.periods(), caughtUp); time.Sleep(time.Second) {
			if time.Now().After(deadline) {
				t.Fatalf("the finished periods are %q, want one that ends with %q", d.periods(), end)
			}
		}

		periods := slices.Compact(d.periods()) // a period is repeated if its result could not be stored
		for i := 1; i < len(periods); i++ {
			_, previousEnd, _ := strings.Cut(periods[i-1], "-")
			if !strings.HasPrefix(periods[i], previousEnd+"-") {
				t.Fatalf("the finished periods are %q, want each to begin where the last one ended", periods)
			}
		}
	})
}

func TestOperatorsControlPeriods(t *testing.T) {
	natstest.Medium(t)
	runPeriodScripts(t, map[string]func(periodHosts){
		"a cancellation in the backoff leaves out one period": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(185)
			run := natstest.Must(h.operator.AskCancel(h.t.Context()))(h.t)
			h.at(190)

			h.expectPeriods("60-120 120-180")
			h.expectCounts(3) // no later period gets the steps of the canceled one
			if !run.From.Equal(h.midnight) {
				h.t.Errorf("the canceled period begins at %v, want midnight", run.From)
			}
		},
		"a cancellation during the run leaves out one period": func(h periodHosts) {
			h.digest.hangsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(185)
			natstest.Must(h.operator.AskCancel(h.t.Context()))(h.t)
			h.at(190)
			h.expectPeriods("60-120 120-180")
			h.expectResults("canceled ok ok")
		},
		"a period that has crashed three hosts waits for the next time, and can be canceled": func(h periodHosts) {
			h.digest.hangsAt.Store(180)
			for _, pid := range []string{"a", "b", "c", "d"} {
				h.cover(pid, 3*time.Minute)
			}
			for crash := range time.Duration(election.MaxAttempts) {
				h.at(185 + 40*crash)
				h.crashLastRunner()
			}
			h.at(355)
			h.expectResults("crashed crashed given up")

			natstest.Must(h.operator.AskCancel(h.t.Context()))(h.t)
			h.at(365)
			h.expectPeriods("180-360")
		},
		"a manual run is refused before the first period has ended, and repeats the last one": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(10)
			if _, err := h.operator.AskRun(h.t.Context()); !errors.Is(err, election.ErrNoPeriod) {
				h.t.Errorf("AskRun = %v, want ErrNoPeriod", err)
			}

			h.at(70)
			natstest.Must(h.operator.AskRun(h.t.Context()))(h.t)
			h.at(125)
			h.expectPeriods("0-60 0-60 60-120")
		},
		"a manual run finishes the failed period": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(140)
			h.digest.failsAt.Store(0)
			natstest.Must(h.operator.AskRun(h.t.Context()))(h.t)
			h.at(145)
			h.expectPeriods("0-60 60-120")
			h.expectCounts(2)
		},
		"a manual run of a waiting period is retried if it fails": func(h periodHosts) {
			h.digest.failsAt.Store(60)
			h.cover("a", time.Minute)
			h.at(10)
			h.pause()
			h.at(130)
			natstest.Must(h.operator.AskRun(h.t.Context()))(h.t)
			h.digest.failsAt.Store(0)
			h.resume()
			h.at(150)
			h.expectPeriods("0-60 60-120")
			h.expectCounts(2)
		},
		"RunNow does the oldest waiting period, and does not guess the next one": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(10)
			h.stop("a")
			h.at(130)
			e := elect(h.t, join(h.t, h.server, "laptop"), h.cfg)
			send := func(ctx context.Context, term *election.Term) error {
				return h.digest.send(ctx, term, term.Run().From, term.Run().Due)
			}
			natstest.Must(e.RunNow(h.t.Context(), send))(h.t)
			if _, err := e.RunNow(h.t.Context(), send); !errors.Is(err, election.ErrNoPeriod) {
				h.t.Errorf("the second RunNow = %v, want ErrNoPeriod", err)
			}

			h.cover("a", time.Minute)
			h.at(135)
			h.expectPeriods("0-60 60-120")
		},
		"a deleted job begins with the current period": func(h periodHosts) {
			h.cover("a", time.Minute)
			h.at(70)
			h.deleteJob()
			h.at(190)
			h.cover("b", time.Minute)
			h.at(245)
			h.expectPeriods("0-60 180-240")
		},
	})
}

func TestEachPeriodRefusesSettingsThatGiveUp(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a")
		for _, tt := range []struct {
			field string
			cfg   election.Config
		}{
			{"Attempts", election.Config{Attempts: 1}},
			{"MaxLate", election.Config{MaxLate: election.DefaultMaxLate}},
			{"Overlap", election.Config{Overlap: election.OverlapSkip}},
		} {
			tt.cfg.Name = "job"
			err := elect(t, node, tt.cfg).EachPeriod(within(t, time.Second), election.Every(time.Minute), nil)
			if refused, ok := errors.AsType[*election.ConfigError](err); !ok || refused.Field != tt.field {
				t.Errorf("EachPeriod with %+v = %v, want a *ConfigError about %s", tt.cfg, err, tt.field)
			}
		}
	})
}

func TestEachRecordsMergedTimes(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{MaxLate: 90 * time.Second}, workFor(0, nil))
		defer h.stopAll()
		h.follow("a")
		h.at(70)
		h.stop("a")

		// The run is due at 240, because 120 and 180 are too late. It stands for those and 300.
		h.at(310)
		h.follow("b")
		h.at(365)

		var got []int
		for _, r := range h.runs() {
			got = append(got, r.Merged)
		}
		if want := []int{0, 3, 0}; !slices.Equal(got, want) {
			t.Errorf("the runs have merged %v times, want %v", got, want)
		}
	})
}
