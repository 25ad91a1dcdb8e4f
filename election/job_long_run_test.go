package election_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Host a runs a job that takes 70 s, and b calls in the same period of 20 s. If b gave up, its
// caller would retry it, and that call would run the job again.
func TestCallWaitsForTheLongRunOfItsPeriod(t *testing.T) {
	natstest.Medium(t)
	const period = 20 * time.Second
	for name, tt := range map[string]struct {
		script  func(h *jobHosts)
		results string
		wantErr error
	}{
		"that succeeds":       {script: func(*jobHosts) {}, results: "ok"},
		"that is interrupted": {script: func(h *jobHosts) { h.at(50); h.stop("a") }, results: "interrupted ok"},
		"through a short outage at the end of the period": {
			script:  func(h *jobHosts) { h.at(20); h.hosts["b"].link.Sever(); h.at(38); h.hosts["b"].link.Heal() },
			results: "ok",
		},
		"unless NATS is unavailable for a period": {
			script:  func(h *jobHosts) { h.at(10); h.hosts["b"].link.Sever() },
			results: "ok",
			wantErr: election.ErrPeriodOver,
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{}, workFor(70, nil))
			defer h.stopAll()
			h.callOnce("a", period)
			h.at(1)
			b := h.callOnce("b", period)
			tt.script(h)
			natstest.AwaitWithin(t, 3*time.Minute, "the call of b", b.ended)
			b.link.Heal()
			h.at(75)

			if !errors.Is(b.err, tt.wantErr) {
				t.Errorf("Once = %v, want %v", b.err, tt.wantErr)
			}
			if got := b.run.Result(); tt.wantErr == nil && got != "ok" {
				t.Errorf("Once returned a run with the result %q, want ok", got)
			}
			h.expectResults(tt.results)
		})
	}
}

// The call of c has waited for the run of a, and begins the next one before the distant host b sees
// that the claim is free. If b kept waiting, its calls would pile up behind a job that always takes
// longer than its period.
func TestCallDoesNotWaitForTheRunOfALaterPeriod(t *testing.T) {
	const period = 20 * time.Second
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(30, nil))
		defer h.stopAll()
		h.callOnce("a", period)
		h.at(1)
		b := h.callOnce("b", period)
		b.link.Delay(100 * time.Millisecond)
		h.at(20)
		h.callOnce("c", period)
		h.at(55)

		h.expectStarts("0 30")
		select {
		case <-b.ended:
		default:
			t.Fatal("the call of b still waits, although the run of its period has ended")
		}
		if !errors.Is(b.err, election.ErrPeriodOver) {
			t.Errorf("Once = %v, want ErrPeriodOver", b.err)
		}
	})
}
