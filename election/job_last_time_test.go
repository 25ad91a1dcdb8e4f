package election_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A singleTime is a schedule that is due once.
type singleTime time.Time

func (s singleTime) Next(t time.Time) time.Time {
	if t.Before(time.Time(s)) {
		return time.Time(s)
	}
	return time.Time{}
}

// A job is due only at 10 s, and fails after two seconds. Each ends when that run has finished.
func TestLastTimeOfAScheduleIsFinished(t *testing.T) {
	natstest.Medium(t)
	type script func(h *jobHosts, restart func())
	for name, tt := range map[string]struct {
		script script
		starts string
	}{
		"with all its retries":       {func(*jobHosts, func()) {}, "10 18 31"},
		"across a deployment":        {func(h *jobHosts, restart func()) { h.at(13); restart() }, "10 17 30"},
		"after a pause in a backoff": {func(h *jobHosts, _ func()) { h.at(13); h.pause(17) }, "10 30 43"},
		"after a pause that follows an interruption": {
			func(h *jobHosts, restart func()) { h.at(11); h.pause(9); restart() }, "10 20 28 41",
		},
		"by a cancellation": {
			func(h *jobHosts, _ func()) { h.at(13); natstest.Must(h.operator.AskCancel(h.t.Context()))(h.t) }, "10",
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{Attempts: 3, Backoff: 5 * time.Second}, workFor(2, errDiskFull))
			defer h.stopAll()
			schedule := singleTime(h.midnight.Add(10 * time.Second))
			host := h.followSchedule("a", schedule)
			tt.script(h, func() {
				h.stopAll()
				host = h.followSchedule("b", schedule)
			})

			h.at(50)
			h.expectStarts(tt.starts)
			h.stopAll()
			if !errors.Is(host.err, election.ErrNoTime) {
				t.Errorf("Each = %v, want ErrNoTime", host.err)
			}
		})
	}
}

// No later time ends the retries of the last one, so MaxLate must.
func TestRetryOfTheLastTimeExpires(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := election.Config{Attempts: 3, Backoff: 5 * time.Second, MaxLate: time.Minute}
		h := newJobHosts(t, s, cfg, workFor(2, errDiskFull))
		defer h.stopAll()
		schedule := singleTime(h.midnight.Add(10 * time.Second))
		h.followSchedule("a", schedule)
		h.at(13)
		h.stopAll()

		h.at(200)
		h.followSchedule("b", schedule)
		h.at(230)
		h.expectStarts("10")
	})
}
