package election_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A job is due every minute, and fails after two seconds. Each case begins when the first attempt has failed.
func TestRetriesOfAScheduledJob(t *testing.T) {
	natstest.Gate(t)
	three := election.Config{Attempts: 3, Backoff: 5 * time.Second}
	for name, tt := range map[string]struct {
		cfg    election.Config
		script func(h *jobHosts)
		starts string
	}{
		"none by default":         {election.Config{}, nil, "60 120"},
		"the backoff doubles":     {three, nil, "60 67 79 120"},
		"up to a limit":           {election.Config{Attempts: 4, Backoff: 5 * time.Second, MaxBackoff: 8 * time.Second}, nil, "60 67 77 87 120"},
		"until the job is due":    {election.Config{Attempts: 9}, nil, "60 72 94 120"},
		"on the only host":        {three, func(h *jobHosts) { h.stop(map[string]string{"a": "b", "b": "a"}[string(h.lastRun().PID)]) }, "60 68 81 120"},
		"across a deployment":     {three, func(h *jobHosts) { h.stopAll(); h.follow("c") }, "60 67 80 120"},
		"a crash in the backoff":  {three, func(h *jobHosts) { h.crashLastRunner() }, "60 67 80 120"},
		"held back by a pause":    {three, func(h *jobHosts) { h.pause(27) }, "60 90 102 120"},
		"ended by a long pause":   {three, func(h *jobHosts) { h.pause(59) }, "60"},
		"ended by a manual run":   {three, func(h *jobHosts) { natstest.Must(h.operator.AskRun(h.t.Context()))(h.t) }, "60 63 120"},
		"ended by a cancellation": {three, func(h *jobHosts) { h.at(68); natstest.Must(h.operator.AskCancel(h.t.Context()))(h.t) }, "60 67 120"},
		"ended by a deletion":     {three, func(h *jobHosts) { h.deleteJob(); h.follow("c") }, "60 120"},
		"ended by a new setting":  {three, func(h *jobHosts) { h.stopAll(); h.cfg.Attempts = 1; h.follow("c") }, "60 120"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, tt.cfg, workFor(2, errDiskFull))
			defer h.stopAll()
			h.follow("a")
			h.follow("b")
			h.at(63)
			if tt.script != nil {
				tt.script(h)
			}
			h.at(125)
			h.expectStarts(tt.starts)
		})
	}
}

// However the attempts of a run are interrupted, the job fails three times, and the last attempt is not retried.
func TestCountOfFailuresSurvives(t *testing.T) {
	natstest.Gate(t)
	for name, tt := range map[string]struct {
		fault   func(h *jobHosts)
		results string
	}{
		"a crash during a retry": {func(h *jobHosts) { h.at(65); h.crashLastRunner() }, "failed crashed failed failed"},
		"a stop during a retry":  {func(h *jobHosts) { h.at(65); h.stop(string(h.lastRun().PID)) }, "failed interrupted failed failed"},
		"an outage of NATS":      {func(h *jobHosts) { h.server.Stop(); h.at(90); h.server.Start() }, "failed failed failed"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{Attempts: 3, Backoff: 2 * time.Second}, workFor(2, errDiskFull))
			defer h.stopAll()
			h.follow("a")
			h.follow("b")
			h.at(63)
			tt.fault(h)
			h.at(119)
			h.expectResults(tt.results)
			if last := h.lastRun(); last.Retry != 2 || !last.RetryAt.IsZero() {
				t.Errorf("the last run is %+v, want the second retry, and no further one", last)
			}
		})
	}
}

// The first attempt fails on one host after a checkpoint. The host that was waiting continues from there.
func TestCrontabJobIsRetriedOnAnotherHost(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{Attempts: 3}, func(ctx context.Context, term *election.Term) error {
			var dumped bool
			if err := term.Last(ctx, &dumped); err != nil || dumped {
				return err
			}
			return errors.Join(term.Note(ctx, true), workFor(2, errDiskFull)(ctx, term))
		})
		defer h.stopAll()
		a := h.callOnce("a", time.Hour)
		h.at(1)
		b := h.callOnce("b", time.Hour)
		for _, host := range []*jobHost{a, b} {
			<-host.ended
			if run := host.run; host.err != nil || run.Result() != "ok" || run.PID != "b" || run.Retry != 1 || !run.First().Equal(h.runs()[0].Began) {
				t.Errorf("Once of %s = %+v, %v, want the successful retry of b", host.node.PID(), run, host.err)
			}
		}
		h.expectStarts("0 12")
	})
}

// Two hosts call a crontab job that always fails. Whatever happens after the first attempt, the job fails three times, and the
// hosts that are left return the last attempt.
func TestRetriesOfACrontabJobSurvive(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		fault   func(h *jobHosts)
		results string
	}{
		"a crash in the backoff":   {func(h *jobHosts) { h.crashLastRunner() }, "failed failed failed"},
		"a crash during a retry":   {func(h *jobHosts) { h.at(13); h.crashLastRunner() }, "failed crashed failed failed"},
		"an outage in the backoff": {func(h *jobHosts) { h.server.Stop(); h.at(50); h.server.Start() }, "failed failed failed"},
		"an outage during a retry": {func(h *jobHosts) { h.at(13); h.server.Stop(); h.at(50); h.server.Start() }, "failed crashed failed failed"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{Attempts: 3}, workFor(2, errDiskFull))
			defer h.stopAll()
			h.callOnce("a", time.Hour)
			h.at(1)
			h.callOnce("b", time.Hour)
			h.at(3)
			tt.fault(h)
			for pid, host := range h.hosts {
				<-host.ended
				if run := host.run; run.Result() != "failed" || run.Retry != 2 {
					t.Errorf("Once of %s = %+v, %v, want the second retry, which has failed", pid, run, host.err)
				}
			}
			h.expectResults(tt.results)
		})
	}
}

// A single host runs a crontab job that always fails.
func TestOnceReturnsTheErrorOfTheLastAttempt(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		attempts int
		script   func(h *jobHosts)
		starts   string
	}{
		"the attempts are used up": {2, func(*jobHosts) {}, "0 13"},
		"the period ends":          {9, func(*jobHosts) {}, "0 13 36"},
		"the job is paused":        {9, func(h *jobHosts) { h.pause(0) }, "0"},
		"the process is stopped":   {9, func(h *jobHosts) { h.hosts["a"].cancel() }, "0"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{Attempts: tt.attempts}, workFor(2, errDiskFull))
			defer h.stopAll()
			a := h.callOnce("a", time.Minute)
			h.at(5)
			tt.script(h)
			<-a.ended
			if !errors.Is(a.err, errDiskFull) || a.run.Result() != "failed" {
				t.Errorf("Once = %+v, %v, want the job's error", a.run, a.err)
			}
			h.expectStarts(tt.starts)
		})
	}
}

func TestRetrySettingsAreChecked(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s, "a")
		for field, cfg := range map[string]election.Config{
			"Attempts": {Attempts: -1}, "Backoff": {Backoff: -1}, "MaxBackoff": {Backoff: 2, MaxBackoff: 1}, "Overlap": {Overlap: 7},
		} {
			cfg.Name = "job"
			_, err := election.New(node, cfg)
			if got, ok := errors.AsType[*election.ConfigError](err); !ok || got.Field != field {
				t.Errorf("New(%+v) = %v, want a ConfigError for %s", cfg, err, field)
			}
		}
	})
}
