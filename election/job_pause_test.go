package election_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func (h *jobHosts) pause(seconds time.Duration) election.JobPause {
	h.t.Helper()
	return natstest.Must(h.operator.PauseJob(within(h.t, 5*time.Second), seconds*time.Second, "new disks"))(h.t)
}

func (h *jobHosts) resume() {
	h.t.Helper()
	natstest.Check(h.t, h.operator.ResumeJob(within(h.t, 5*time.Second)))
}

// Two hosts run a job of ten seconds every minute. Each case begins while the first run is in progress.
func TestPauseOfAScheduledJob(t *testing.T) {
	natstest.Gate(t)
	for name, tt := range map[string]struct {
		script          func(h *jobHosts)
		starts, results string
	}{
		"until it is resumed": {func(h *jobHosts) { h.pause(0); h.at(250); h.resume() }, "60 300", "ok ok"},
		"for a duration":      {func(h *jobHosts) { h.pause(185) }, "60 300", "ok ok"},
		"between two times":   {func(h *jobHosts) { h.pause(30) }, "60 120 180 240 300", "ok ok ok ok ok"},
		"extended":            {func(h *jobHosts) { h.pause(30); h.pause(0) }, "60", "ok"},
		"resumed just before a time": {
			func(h *jobHosts) { h.pause(0); h.at(239); h.resume() }, "60 240 300", "ok ok ok",
		},
		"with a manual run": {func(h *jobHosts) {
			h.pause(0)
			h.at(150)
			natstest.Must(h.operator.AskRun(h.t.Context()))(h.t)
			h.at(250)
			h.resume()
		}, "60 150 300", "ok ok ok"},
		"across a deployment": {func(h *jobHosts) {
			h.pause(0)
			h.at(130)
			h.stopAll()
			h.follow("c")
			h.at(250)
			h.resume()
		}, "60 300", "ok ok"},
		"while no host is running": {func(h *jobHosts) {
			h.pause(185)
			h.at(80)
			h.stopAll()
			h.at(290)
			h.follow("c")
		}, "60 300", "ok ok"},
		"across an outage of NATS": {func(h *jobHosts) {
			h.pause(185)
			h.at(100)
			h.server.Stop()
			h.at(170)
			h.server.Start()
		}, "60 300", "ok ok"},
		"ending during an outage of NATS": {func(h *jobHosts) {
			h.pause(185)
			h.at(200)
			h.server.Stop()
			h.at(270)
			h.server.Start()
		}, "60 300", "ok ok"},
		"with a crash of the running host": {
			func(h *jobHosts) { h.pause(0); h.crashLastRunner(); h.at(250); h.resume() }, "60 250 300", "crashed ok ok",
		},
		"and the job is deleted": {func(h *jobHosts) {
			h.pause(0)
			h.at(200)
			h.deleteJob()
			h.follow("c")
		}, "60 240 300", "ok ok"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{MaxLate: 5 * time.Second}, workFor(10, nil))
			defer h.stopAll()
			h.follow("a")
			h.follow("b")
			h.at(65)
			tt.script(h)
			h.at(320)
			h.expectStarts(tt.starts)
			h.expectResults(tt.results)
		})
	}
}

func TestPauseOfACrontabJob(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(10, nil))
		defer h.stopAll()
		expectPaused := func(pid, wantResult string) {
			t.Helper()
			began, host := time.Now(), h.callOnce(pid, 30*time.Second)
			<-host.ended
			paused, ok := errors.AsType[*election.PausedError](host.err)
			if !ok || paused.Pause.Reason != "new disks" || paused.Pause.By != "operator" || time.Since(began) > 2*time.Second {
				t.Errorf("Once of %s = %v after %v, want a PausedError at once", pid, host.err, time.Since(began))
			}
			if got := host.run; got.Began.IsZero() != (wantResult == "") || wantResult != "" && got.Result() != wantResult {
				t.Errorf("Once of %s returns the run %+v, want the result %q", pid, got, wantResult)
			}
			h.stop(pid)
		}
		first := h.callOnce("a", 30*time.Second)
		h.at(2)
		h.pause(0)
		expectPaused("during-the-run", "")
		<-first.ended
		natstest.Check(t, first.err)
		expectPaused("in-the-period", "ok")
		h.at(60)
		called := time.Now()
		expectPaused("in-the-next-period", "")
		h.at(90)
		h.resume()
		delayed := elect(t, join(t, s, "delayed"), h.cfg)
		if _, err := delayed.OnceAt(t.Context(), called, time.Minute, h.attempt); !errors.Is(err, election.ErrPaused) {
			t.Errorf("a call that was due during the pause = %v, want ErrPaused", err)
		}
		<-h.callOnce("b", 30*time.Second).ended
		h.expectStarts("0 90")
	})
}

// Each case begins while the job's first run is in progress, and the job has just been paused. The calls at 70 s and 90 s
// are in the next period, and the pause ends between them.
func TestPauseOfACrontabJobSurvives(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		fault   func(h *jobHosts)
		starts  string
		results string
	}{
		"a crash of the host": {func(h *jobHosts) { h.crashLastRunner() }, "0 110", "crashed ok"}, // the next host first watches its lease
		"an outage of NATS":   {func(h *jobHosts) { h.at(15); h.server.Stop(); h.at(50); h.server.Start() }, "0 90", "ok ok"},
		"but not a deletion":  {func(h *jobHosts) { h.at(15); h.deleteJob() }, "0 70", "ok"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{}, workFor(10, nil))
			defer h.stopAll()
			h.callOnce("a", time.Minute)
			h.at(2)
			h.pause(0)
			tt.fault(h)
			h.at(70)
			<-h.callOnce("b", time.Minute).ended
			h.at(90)
			h.resume()
			<-h.callOnce("c", time.Minute).ended
			h.expectStarts(tt.starts)
			h.expectResults(tt.results)
		})
	}
}

// A process that is deployed during a pause must say why it runs nothing, also if it brings a new command.
func TestNewHostLogsThePause(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{Command: "old"}, workFor(0, nil))
		defer h.stopAll()
		h.follow("a")
		h.at(65)
		h.pause(0)
		h.stop("a")
		var log strings.Builder
		h.cfg.Command, h.cfg.Logger = "new", slog.New(slog.NewTextHandler(&log, nil))
		h.follow("b")
		h.at(68)
		h.stop("b")
		if got := strings.Count(log.String(), "the job is paused"); got != 1 {
			t.Errorf("the pause is logged %d times, want once:\n%s", got, &log)
		}
	})
}

func TestRepeatedPauseKeepsItsStart(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(0, nil))
		defer h.stopAll()
		<-h.callOnce("a", time.Hour).ended
		first := h.pause(60)
		h.at(5)
		if again := h.pause(0); !again.Since.Equal(first.Since) || !again.Until.IsZero() {
			t.Errorf("the repeated pause is %+v, want the start of %+v and no end", again, first)
		}
		h.resume()
		h.resume()
		natstest.Check(t, h.operator.CheckPause(t.Context()))
		if next := h.pause(0); !next.Since.After(first.Since) {
			t.Errorf("the next pause is %+v, want a later start than that of %+v", next, first)
		}
	})
}

func TestPauseRefusesBadInput(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := electionWithGrace(t, join(t, s, "a"), 0)
		resign(t, campaign(t, e))
		for _, tt := range []struct {
			length time.Duration
			reason string
			want   error
		}{
			{-time.Second, "", election.ErrConfig},
			{0, strings.Repeat("x", 257), election.ErrConfig},
			{0, "\xff", election.ErrConfig},
			{0, "an election without a job", election.ErrNoElection},
		} {
			if _, err := e.PauseJob(t.Context(), tt.length, tt.reason); !errors.Is(err, tt.want) {
				t.Errorf("PauseJob(%v, %q) = %v, want %v", tt.length, tt.reason, err, tt.want)
			}
		}
	})
}

// A record that cannot be read may be a pause, so no run starts. But it must not cost the result of a run in progress.
func TestForeignPauseRecordStopsOnlyNewRuns(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		e := electionWithGrace(t, join(t, s, "a"), 0)
		natstest.Must(e.Once(t.Context(), 0, func(context.Context, *election.Term) error {
			natstest.Request(t, s.Connect(), "$KV.fab_c_production.e.x.fabric_pause", []byte("garbage"))
			return nil
		}))(t)
		if _, err := e.Once(within(t, time.Minute), 0, nil); !errors.Is(err, election.ErrForeign) {
			t.Errorf("Once = %v, want ErrForeign", err)
		}
	})
}
