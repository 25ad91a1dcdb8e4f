package election

import (
	"errors"
	"testing"
	"time"
)

func TestNextRun(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2027, 3, 1, hour, 0, 0, 0, time.UTC) }
	done, broken := Run{PID: "a", Began: at(3), Ended: at(4), Attempt: 1}, Run{PID: "b", Began: at(3), Attempt: 1}
	last := broken
	last.Attempt = MaxAttempts
	told := last
	told.Interrupted = at(4)
	for _, tt := range []struct {
		name    string
		runs    []Run
		now     time.Time
		due     bool
		attempt int
		given   bool
	}{
		{"the first", nil, at(3), true, 1, false},
		{"done in this period", []Run{done}, at(22), false, 1, false},
		{"done in the one before", []Run{done}, at(23), true, 1, false},
		{"done, and the clock was set back", []Run{done}, at(1), false, 1, false},
		{"broken off in this period", []Run{done, broken}, at(5), true, 2, false},
		{"broken off in the one before", []Run{broken}, at(23), true, 1, false},
		{"broken off too often", []Run{last}, at(5), false, MaxAttempts, true},
		{"told to end in the last attempt", []Run{told}, at(5), true, MaxAttempts, false},
		{"broken off too often in the one before", []Run{last}, at(23), true, 1, false},
		{"began late in the one before", []Run{{Due: at(3), Began: at(8), Ended: at(9), Attempt: 1}}, at(23), true, 1, false},
		{"repeated by hand in the one before", []Run{{Due: at(3), Began: at(22), Ended: at(22), Attempt: 1, Manual: true}}, at(23), true, 1, false},
		{"only tried by hand", []Run{{Began: at(22), Ended: at(22), Attempt: 1, Manual: true}}, at(23), true, 1, false},
	} {
		run, due, err := (&diary{Job: Job{Runs: tt.runs}}).periodic(tt.now, tt.now, 20*time.Hour)
		if due != tt.due || run.Attempt != tt.attempt || errors.Is(err, ErrGivenUp) != tt.given || due && !run.Began.Equal(tt.now) {
			t.Errorf("%s: periodic() = %+v, %t, %v; want attempt %d, %t", tt.name, run, due, err, tt.attempt, tt.due)
		}
	}
}

// A crontab calls each hour on working days. Once a weekend has passed, the record always knows of that pause. It forgets a
// longer one, for which no host was there.
func TestPause(t *testing.T) {
	var d diary
	monday := time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC)
	for hour := range 6 * 7 * 24 {
		now, day := monday.Add(time.Duration(hour)*time.Hour), hour/24
		if day%7 > 4 || day == 14 {
			continue
		}
		run, _, _ := d.periodic(now, now, time.Minute)
		d.Runs = []Run{run}
		if day >= 7 && d.Pause < 49*time.Hour || day > 34 && d.Pause > 49*time.Hour {
			t.Fatalf("on day %d the pause is %v", day, d.Pause)
		}
	}
}
