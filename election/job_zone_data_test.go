package election_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A zoneSchedule is due every minute, late by its value. Its text does not show the offset, just
// as the name of a time zone does not show the version of its data.
type zoneSchedule time.Duration

func (s zoneSchedule) String() string { return "every minute, in local time" }

func (s zoneSchedule) Next(t time.Time) time.Time {
	offset := time.Duration(s)
	return election.Every(time.Minute).Next(t.Add(-offset)).Add(offset)
}

// followSchedule starts a process that follows s. The result of Each is in the host's err.
func (h *jobHosts) followSchedule(pid string, s election.Schedule) *jobHost {
	return h.start(pid, func(ctx context.Context, e *election.Election, host *jobHost) {
		host.err = e.Each(ctx, s, func(ctx context.Context, term *election.Term, _ time.Time) error {
			return h.attempt(ctx, term)
		})
	})
}

// The host "early" is due on the minute, and the host "late" some seconds after it.
func TestHostsWithDifferentTimeZoneData(t *testing.T) {
	natstest.Gate(t)
	const early, late = zoneSchedule(0), zoneSchedule(20 * time.Second)
	both := func(h *jobHosts) {
		h.followSchedule("early", early)
		h.at(35)
		h.followSchedule("late", late)
	}
	for name, tt := range map[string]struct {
		script func(h *jobHosts)
		starts string
	}{
		"run the job once": {both, "60 120 180"},
		"run it once if they are half an interval apart": {func(h *jobHosts) {
			h.followSchedule("early", early)
			h.at(35)
			h.followSchedule("late", zoneSchedule(30*time.Second))
		}, "60 120 180"},
		"take over from each other": {func(h *jobHosts) {
			both(h)
			h.at(65)
			h.stop("early")
			h.at(150)
			h.followSchedule("early", early)
		}, "60 140 180"},
		"repeat only one run if the late one starts between their times": {func(h *jobHosts) {
			h.followSchedule("early", early)
			h.at(70)
			h.followSchedule("late", late)
		}, "60 80 120 180"},
		"lose no run if the early one starts between their times": {func(h *jobHosts) {
			h.at(25)
			h.followSchedule("late", late)
			h.at(130)
			h.followSchedule("early", early)
		}, "80 140 180"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			h := newJobHosts(t, s, election.Config{}, workFor(1, nil))
			defer h.stopAll()
			tt.script(h)
			h.at(215)
			h.expectStarts(tt.starts)
		})
	}
}

// A reloadedSchedule takes its interval from settings that change while the process runs.
type reloadedSchedule struct{ seconds atomic.Int64 }

func (s *reloadedSchedule) String() string { return "the interval in the settings" }

func (s *reloadedSchedule) Next(t time.Time) time.Time {
	return election.Every(time.Duration(s.seconds.Load()) * time.Second).Next(t)
}

// The stored next time is an hour away when the schedule becomes more frequent. The host notices
// that at its next check, which is ten minutes after the last run.
func TestScheduleThatChangesUnderOneNameKeepsRunning(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(0, nil))
		defer h.stopAll()
		var schedule reloadedSchedule
		schedule.seconds.Store(60)
		h.followSchedule("a", &schedule)

		h.at(30)
		schedule.seconds.Store(3600)
		h.at(65)
		natstest.Must(h.operator.AskRun(t.Context()))(t) // stores the time 3600
		h.at(70)
		schedule.seconds.Store(360)

		h.at(730)
		h.expectStarts("65 665 720")
	})
}

// A listedSchedule is due at the times in its settings, which change while the process runs.
type listedSchedule struct{ times atomic.Pointer[[]time.Time] }

func (s *listedSchedule) String() string { return "the times in the settings" }

func (s *listedSchedule) Next(t time.Time) time.Time {
	for _, due := range *s.times.Load() {
		if due.After(t) {
			return due
		}
	}
	return time.Time{}
}

// No time zone shifts by more than two hours, so a time that long after a run is not another host's.
func TestTimeThatIsAddedToAScheduleRuns(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newJobHosts(t, s, election.Config{}, workFor(0, nil))
		defer h.stopAll()
		first, added, last := h.midnight.Add(time.Minute), h.midnight.Add(130*time.Minute), h.midnight.Add(24*time.Hour)
		var schedule listedSchedule
		schedule.times.Store(&[]time.Time{first, last})
		h.followSchedule("a", &schedule)

		h.at(120)
		schedule.times.Store(&[]time.Time{first, added, last})
		h.at(7810)
		h.expectStarts("60 7800")
	})
}
