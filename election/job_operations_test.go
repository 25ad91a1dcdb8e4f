package election_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A steppedJob has two hosts, and is due at 60 s and 120 s. Its first attempt finishes a step, and
// succeeds at 70 s unless the test ends it sooner. Later attempts succeed at once.
type steppedJob struct {
	*jobHosts
	crontab         bool
	firstResult     chan error
	attempts, steps atomic.Int32
}

// startSteppedJob returns at 63 s. The caller must defer stopAll.
func startSteppedJob(t *testing.T, s *natstest.Server, crontab bool, attempts int) *steppedJob {
	j := &steppedJob{crontab: crontab, firstResult: make(chan error)}
	j.jobHosts = newJobHosts(t, s, election.Config{Attempts: attempts, Backoff: 15 * time.Second}, j.doWork)
	j.at(59)
	if crontab {
		j.at(60)
	}
	j.addHost("a")
	j.at(61)
	j.addHost("b")
	j.at(63)
	return j
}

func (j *steppedJob) doWork(ctx context.Context, term *election.Term) error {
	_, err := election.Step(ctx, term, "dump", func(context.Context) (int32, error) { return j.steps.Add(1), nil })
	if j.attempts.Add(1) > 1 || err != nil {
		return err
	}
	select {
	case err = <-j.firstResult:
	case <-time.After(10 * time.Second):
	case <-ctx.Done():
		err = ctx.Err()
	}
	return err
}

func (j *steppedJob) addHost(pid string) {
	if j.crontab {
		j.callOnce(pid, time.Minute)
	} else {
		j.follow(pid)
	}
}

func (j *steppedJob) fail() { j.firstResult <- errDiskFull }

// interrupt stops both hosts, the waiting one first.
func (j *steppedJob) interrupt() {
	j.stop("b")
	j.stop("a")
}

// asAdmin calls f on a node that may lead.
func (j *steppedJob) asAdmin(f func(*election.Election) error) error {
	node := join(j.t, j.server, "admin", func(c *fabric.Config) { c.Guest = true })
	defer leave(j.t, node)
	return f(elect(j.t, node, j.cfg))
}

// rewriteRun stops the hosts and changes the stored run, for states that take long to reach.
func (j *steppedJob) rewriteRun(change func(*election.Run)) {
	j.interrupt()
	natstest.Check(j.t, j.asAdmin(func(e *election.Election) error {
		return e.Lead(j.t.Context(), func(ctx context.Context, term *election.Term) error {
			job := natstest.Must(e.Job(ctx))(j.t)
			job.Runs[0].Interrupted = time.Time{}
			change(&job.Runs[0])
			return term.Put(ctx, electionrecord.JobValue, natstest.Must(json.Marshal(job))(j.t))
		})
	}))
}

// operate does an operation, and returns a word for its result.
func (j *steppedJob) operate(operation string) string {
	ctx := within(j.t, 25*time.Second)
	var err error
	switch operation {
	case "status":
		f := natstest.Must(status.Read(ctx, status.Config{Conn: j.server.Connect(), Cluster: "c"}))(j.t)
		return string(f.Jobs[0].Result)
	case "cancel":
		_, err = j.operator.AskCancel(within(j.t, 5*time.Second)) // less than a crashed host's lease
	case "pause":
		j.pause(0)
		j.at(94)
		j.expectStarts("60")
	case "run":
		err = j.asAdmin(func(e *election.Election) error { _, err := e.RunNow(ctx, j.attempt); return err })
	case "delete":
		err = j.asAdmin(func(e *election.Election) error { return e.Delete(ctx) })
	}

	for word, target := range map[string]error{
		"done": nil, "not running": election.ErrNotRunning, "in use": election.ErrInUse, "timeout": context.DeadlineExceeded,
	} {
		if errors.Is(err, target) {
			return word
		}
	}
	return err.Error()
}

// Each operation meets each state of a run at 65 s. At 95 s any pause ends, and a job that still
// exists gets a new host if both were stopped.
//
// A cell has the operation's result, the stored attempts at 110 s, and "again" if the step was
// repeated. If schedules and crontabs differ, a "|" separates them.
func TestEveryOperationInEveryRunState(t *testing.T) {
	natstest.Gate(t)
	for _, tt := range []struct {
		state                              string
		attempts                           int
		reach                              func(*steppedJob)
		status, cancel, pause, run, delete string
	}{
		{
			"in progress", 2, func(*steppedJob) {},
			"running: ok", "done: canceled", "done: ok", "done: ok ok again", "in use: ok",
		},
		{
			"backoff", 2, (*steppedJob).fail,
			"retrying: failed ok", "done: canceled", "done: failed ok", "done: failed ok", "in use: failed ok",
		},
		{
			"backoff in a pause", 2, func(j *steppedJob) { j.pause(0); j.fail() },
			"retrying: failed ok", "done: canceled", "done: failed ok", "done: failed ok", "in use: failed ok",
		},
		{
			"crashed with a valid lease", 2, func(j *steppedJob) { j.pause(0); j.crashLastRunner() },
			"running: crashed ok", "timeout: canceled", "done: crashed ok", "done: crashed ok", "in use: crashed ok",
		},
		{
			"crashed", 2, func(j *steppedJob) { j.rewriteRun(func(*election.Run) {}) },
			"crashed: crashed ok", "done: canceled", "done: crashed ok", "done: crashed ok", "done:",
		},
		{
			"interrupted", 2, (*steppedJob).interrupt,
			"interrupted: interrupted ok", "done: canceled", "done: interrupted ok", "done: interrupted ok", "done:",
		},
		{
			"interrupted in a pause", 2, func(j *steppedJob) { j.pause(0); j.stop("a") },
			"interrupted: interrupted ok", "done: canceled", "done: interrupted ok", "done: interrupted ok", "in use: interrupted ok|done:",
		},
		{
			"succeeded", 2, func(j *steppedJob) { j.firstResult <- nil },
			"ok: ok", "not running: ok", "done: ok", "done: ok ok again", "in use: ok|done:",
		},
		{
			"failed", 1, (*steppedJob).fail,
			"failed: failed", "not running: failed", "done: failed", "done: failed ok", "in use: failed|done:",
		},
		{
			"canceled", 2, func(j *steppedJob) { j.operate("cancel") },
			"canceled: canceled", "not running: canceled", "done: canceled", "done: canceled ok", "in use: canceled|done:",
		},
		{
			"canceled in the backoff", 2, func(j *steppedJob) { j.fail(); j.at(64); j.operate("cancel") },
			"canceled: canceled", "not running: canceled", "done: canceled", "done: canceled ok", "in use: canceled|done:",
		},
		{
			"abandoned", 2, func(j *steppedJob) { j.rewriteRun(func(r *election.Run) { r.Attempt = election.MaxAttempts }) },
			"given up: given up", "not running: given up", "done: given up", "done: given up ok", "done:",
		},
		{
			"missed", 2, func(j *steppedJob) { j.rewriteRun(func(r *election.Run) { r.Attempt, r.Ended = 0, r.Began }) },
			"missed: missed", "not running: missed", "done: missed", "done: missed ok again", "done:",
		},
		{
			"trial stopped", 2, func(j *steppedJob) { j.rewriteRun(func(r *election.Run) { r.Manual = true }) },
			"crashed: crashed", "not running: crashed", "done: crashed", "done: crashed ok", "done:",
		},
	} {
		cells := map[string]string{"status": tt.status, "cancel": tt.cancel, "pause": tt.pause, "run": tt.run, "delete": tt.delete}
		for operation, cell := range cells {
			wants := strings.Split(cell, "|")
			for kind, want := range map[string]string{"schedule": wants[0], "crontab": wants[len(wants)-1]} {
				natstest.RunBubble(t, fmt.Sprintf("%s/%s/%s", tt.state, operation, kind), func(t *testing.T, s *natstest.Server) {
					j := startSteppedJob(t, s, kind == "crontab", tt.attempts)
					defer j.stopAll()
					tt.reach(j)
					j.at(65)
					words := []string{j.operate(operation) + ":"}

					j.at(95)
					j.resume()
					if len(j.hosts) == 0 && len(j.runs()) > 0 {
						j.addHost("c")
					}

					j.at(110)
					for _, run := range j.runs() {
						words = append(words, run.Result())
					}
					if j.steps.Load() > 1 {
						words = append(words, "again")
					}
					if got := strings.Join(words, " "); got != want {
						t.Errorf("got %q, want %q", got, want)
					}
				})
			}
		}
	}
}

// A pause that outlasts the period ends the wait of a crontab's invocation, and drops the retry.
func TestWaitInAPauseEndsWithThePeriod(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		j := startSteppedJob(t, s, true, 2)
		defer j.stopAll()
		j.pause(0)
		j.fail()

		b := j.hosts["b"]
		<-b.ended
		const periodEnd = 117 * time.Second // a call may be early by a twentieth of the period
		if at := time.Since(j.midnight).Round(time.Second); !errors.Is(b.err, election.ErrPaused) || at != periodEnd {
			t.Errorf("Once = %v at %v, want ErrPaused at %v", b.err, at, periodEnd)
		}
		if got := j.operate("status"); got != "failed" {
			t.Errorf("status shows the job as %s, want failed", got)
		}
	})
}

// A job is due every minute, and has one host. A retry is planned only if it can start in time.
func TestPlannedRetryHappens(t *testing.T) {
	natstest.Long(t)
	for name, tt := range map[string]struct {
		overlap        election.Overlap
		seconds        time.Duration // until an attempt fails
		backoff        time.Duration
		plannedAndDone bool
	}{
		"just before the next time":         {election.OverlapQueue, 2, 57500 * time.Millisecond, true},
		"at the next time":                  {election.OverlapQueue, 2, 58 * time.Second, false},
		"after a queued time":               {election.OverlapQueue, 70, time.Second, false},
		"after a skipped time":              {election.OverlapSkip, 70, 40 * time.Second, true},
		"after a skipped time and the next": {election.OverlapSkip, 70, 55 * time.Second, false},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{Attempts: 2, Backoff: tt.backoff, Overlap: tt.overlap}, workFor(tt.seconds, errDiskFull))
			defer h.stopAll()
			h.follow("a")
			h.at(190)

			runs := h.runs()
			planned, done := !runs[0].RetryAt.IsZero(), runs[1].Retry == 1
			if planned != tt.plannedAndDone || done != tt.plannedAndDone {
				t.Errorf("the retry was planned: %t, and done: %t, want %t for both", planned, done, tt.plannedAndDone)
			}
		})
	}
}

func TestNoRetryIsPlannedBeyondThePeriod(t *testing.T) {
	for _, period := range []time.Duration{10 * time.Second, 0} {
		natstest.RunBubble(t, period.String(), func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{Attempts: 2}, workFor(2, errDiskFull))
			defer h.stopAll()
			<-h.callOnce("a", period).ended
			if runs := h.runs(); len(runs) != 1 || !runs[0].RetryAt.IsZero() {
				t.Errorf("the runs are %+v, want one without a retry", runs)
			}
		})
	}
}
