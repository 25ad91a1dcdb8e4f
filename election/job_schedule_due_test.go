package election_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Two hosts run a job every minute. It hangs until 200 s after midnight, and is fast from then on.
func TestTimesThatPassDuringARun(t *testing.T) {
	natstest.Gate(t)
	skip := election.Config{Overlap: election.OverlapSkip}
	for name, tt := range map[string]struct {
		cfg     election.Config
		result  error // of the first attempt
		script  func(h *jobHosts)
		results string
		starts  string // not checked if it is empty
		skipped bool   // a run records that the time 120 was skipped
	}{
		"are queued by default": {election.Config{}, nil, func(*jobHosts) {}, "ok ok ok", "60 200 240", false},
		"are skipped":           {skip, nil, func(*jobHosts) {}, "ok ok", "60 240", true},
		"do not end the retries if they are skipped": {
			election.Config{Overlap: election.OverlapSkip, Attempts: 2}, errDiskFull, func(*jobHosts) {}, "failed ok ok", "60 210 240", true,
		},
		"end the retries if they are queued": {election.Config{Attempts: 2}, errDiskFull, func(*jobHosts) {}, "failed ok ok", "60 200 240", false},
		"are skipped across a crash":         {skip, nil, func(h *jobHosts) { h.crashLastRunner() }, "crashed ok ok", "", true},
		"are skipped across an outage of NATS": {
			skip, nil, func(h *jobHosts) { h.at(198); h.server.Stop(); h.at(204); h.server.Start() }, "ok ok", "60 240", true,
		},
		"are skipped across a deployment": {
			skip, nil, func(h *jobHosts) { h.stopAll(); h.follow("c") }, "interrupted ok ok", "60 135 240", true, // after FinishTimeout
		},
		"leave nothing behind in a deleted job": {
			skip, nil, func(h *jobHosts) { h.at(210); h.deleteJob(); h.follow("c") }, "ok", "60 240", false,
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			midnight := time.Now()
			var attempts atomic.Int32
			h := newJobHosts(t, s, tt.cfg, func(ctx context.Context, term *election.Term) error {
				var result error
				if attempts.Add(1) == 1 {
					result = tt.result
				}
				return workFor(200-time.Since(midnight)/time.Second, result)(ctx, term)
			})
			defer h.stopAll()
			h.follow("a")
			h.follow("b")
			h.at(130)
			tt.script(h)
			h.at(250)
			h.expectResults(tt.results)
			if tt.starts != "" {
				h.expectStarts(tt.starts)
			}
			skipped := false
			for _, r := range h.runs() {
				skipped = skipped || r.Skipped.Equal(midnight.Add(120*time.Second))
			}
			if skipped != tt.skipped {
				t.Errorf("the runs are %+v, want a skipped time: %t", h.runs(), tt.skipped)
			}
		})
	}
}

// NATS loses the bucket while two hosts follow a job. The hosts need about half a minute to return.
func TestJobAfterALostBucket(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		lostAt, checkAt time.Duration
		takes           time.Duration
		results, starts string
	}{
		"long before its time":   {lostAt: 61, checkAt: 115, starts: "60"},
		"just before its time":   {lostAt: 115, checkAt: 175, results: "missed", starts: "60"},
		"before its first time":  {lostAt: 55, checkAt: 115, results: "missed"},
		"in the middle of a run": {lostAt: 61, checkAt: 115, takes: 50, results: "missed", starts: "60"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{}, workFor(tt.takes, nil))
			defer h.stopAll()
			h.follow("a")
			h.follow("b")
			h.at(tt.lostAt)
			deleteBucket(t, s)
			h.at(tt.checkAt)

			h.expectResults(tt.results)
			h.expectStarts(tt.starts)
			got := natstest.Must(h.operator.Job(t.Context()))(t).Next
			if want := every(time.Minute).Next(time.Now()); !got.Equal(want) {
				t.Errorf("the stored next time is %v, want %v", got, want)
			}
		})
	}
}

// A host that resumes a run has only seen a record that already names the following time.
func TestResumedRunThatIsLostWithTheBucketIsReported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(50, nil))
		defer h.stopAll()
		h.follow("a")
		h.at(62)
		h.stopAll() // the run gets 5 s to finish
		h.follow("b")
		h.at(70)
		deleteBucket(t, s)
		h.at(115)

		h.expectResults("missed")
		h.expectStarts("60 67")
	})
}

// A host that finds the job running waits for the claim, and has not seen the time of that run.
func TestLostRunIsReportedByAHostThatWaitedForIt(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(50, nil))
		defer h.stopAll()
		h.follow("a")
		h.at(62)
		h.follow("b")
		h.at(65)
		h.crashLastRunner()
		deleteBucket(t, s)
		h.at(115)

		h.expectResults("missed")
		h.expectStarts("60")
	})
}

// The host starts at 50 s, and the job is due at 60 s. The host then waits for longer than both
// MaxLate and its uptime at the start of that wait.
func TestRunningHostStartsAJobAfterAnyWait(t *testing.T) {
	natstest.Long(t)
	outage := func(from, until time.Duration) func(*jobHosts) {
		return func(h *jobHosts) {
			h.at(from)
			h.hosts["a"].link.Sever()
			h.at(until)
			h.hosts["a"].link.Heal()
		}
	}
	for name, wait := range map[string]func(*jobHosts){
		"outage before the run": outage(55, 100),
		"outage during the run": outage(100, 150),
		"another leader": func(h *jobHosts) {
			h.at(55)
			term := campaign(h.t, elect(h.t, join(h.t, h.server, "other", guest), h.cfg))
			h.at(100)
			resign(h.t, term)
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{MaxLate: time.Second}, untilCanceled)
			defer h.stopAll()
			h.at(50)
			h.follow("a")
			wait(h)
			time.Sleep(15 * time.Second)

			run := h.lastRun()
			if run.Failure != "" {
				t.Errorf("the last run has the failure %q, want none", run.Failure)
			}
			if got := run.Due.Sub(h.midnight); got != time.Minute {
				t.Errorf("the last run was due at %v, want 1m0s", got)
			}
		})
	}
}

// A jitteredSchedule is due about 20 s after every minute, and a little earlier at each call.
type jitteredSchedule struct{ calls atomic.Int64 }

func (*jitteredSchedule) String() string { return "every minute, with jitter" }

func (s *jitteredSchedule) Next(t time.Time) time.Time {
	jitter := 20500*time.Millisecond - time.Duration(s.calls.Add(1))*time.Microsecond
	return election.Every(time.Minute).Next(t).Add(jitter)
}

func TestDeployKeepsARunWithJitter(t *testing.T) {
	natstest.Long(t)
	for name, tt := range map[string]struct {
		oldHostStops bool
		newHostAt    time.Duration
		starts       string
	}{
		"a second host during the jitter": {newHostAt: 70, starts: "80"},
		"a restart during the jitter":     {oldHostStops: true, newHostAt: 70, starts: "80"},
		"a restart after the time":        {oldHostStops: true, newHostAt: 90, starts: "90"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{}, workFor(1, nil))
			defer h.stopAll()
			var schedule jitteredSchedule
			h.at(50)
			h.followSchedule("old", &schedule)
			h.at(55)
			if tt.oldHostStops {
				h.stop("old")
			}

			h.at(tt.newHostAt)
			h.followSchedule("new", &schedule)
			h.at(100)
			h.expectStarts(tt.starts)
		})
	}
}

// A scheduled time passes during the manual run, so the next run starts as soon as that has ended.
func TestAskRunReturnsItsOwnRun(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, func(_ context.Context, term *election.Term) error {
			if !term.Run().Manual {
				return nil
			}
			time.Sleep(10100 * time.Millisecond) // it ends between two polls of AskRun
			return errDiskFull
		})
		defer h.stopAll()
		h.at(50)
		h.follow("a")
		h.at(55)

		run := natstest.Must(h.operator.AskRun(within(t, time.Minute)))(t)
		if run.Failure != errDiskFull.Error() {
			t.Errorf("AskRun = %+v, want the manual run, which has failed", run)
		}
		h.at(70)
		h.expectResults("failed ok")
	})
}
