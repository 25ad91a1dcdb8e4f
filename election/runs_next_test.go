package election

import (
	"errors"
	"slices"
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

// Three hosts have one line in their crontabs. The job is done once for each time of the line, whichever period people type.
func TestPeriods(t *testing.T) {
	const h, day = time.Hour, 24 * time.Hour
	nightly := []time.Duration{12 * h, 20 * h, day}
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip("needs time zones:", err)
	}
	for _, tt := range []struct {
		about   string
		periods []time.Duration
		every   time.Duration
		late    []time.Duration // of each call
	}{
		{"jitter", nightly, day, []time.Duration{20 * time.Second, 0, 2 * time.Second, time.Second, 0}},
		{"a late night", nightly, day, []time.Duration{0, 5 * h, 0, 11 * h, time.Second, 0}},
		{"late nights", nightly, day, []time.Duration{0, 8 * h, 5 * h, 5 * h, 0}},
		{"weekly", []time.Duration{7 * day}, 7 * day, []time.Duration{time.Second, 0, 5 * h, 0}},
		{"five minutes", []time.Duration{5 * time.Minute}, 5 * time.Minute, []time.Duration{3 * time.Second, 0, time.Second, 0}},
		{"a year, with a night of 23 hours", nightly, day, make([]time.Duration, 365)},
	} {
		for _, period := range tt.periods {
			var d diary
			for i, late := range tt.late {
				called := time.Date(2027, 3, 1, 3, i*int(tt.every/time.Minute), 0, 0, berlin).Add(late)
				for host, after := range []time.Duration{0, time.Second, period / 3} {
					if due := d.calledAt(called.Add(after), period); due != (host == 0) {
						t.Errorf("%s, period %v: call %d of host %d is due: %t", tt.about, period, i, host, due)
					}
				}
			}
		}
	}
	// A line that calls more often does not shorten the period.
	for _, period := range []time.Duration{5 * time.Minute, h, 13 * h, 20 * h, day, 30 * h} {
		var d diary
		for at := time.Duration(0); at < 12*period; at += time.Minute {
			if due := d.calledAt(time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC).Add(at), period); due != (at%period == 0) {
				t.Fatalf("period %v: the call after %v is due: %t", period, at, due)
			}
		}
	}
}

// A crontab calls each hour on working days. The record has the longest pause of each of its last days.
func TestPauses(t *testing.T) {
	var d diary
	for hour := range 15*24 + 2 {
		if hour/24%7 < 5 {
			d.calledAt(time.Date(2027, 3, 1, hour, 0, 0, 0, time.UTC), time.Minute)
		}
	}
	var hours []float64
	for _, p := range d.Pauses {
		hours = append(hours, p.For.Hours())
	}
	if want := []float64{1, 49, 1, 1, 1, 1, 49, 1, 1}; !slices.Equal(hours, want) {
		t.Errorf("the pauses are %v, want %v", hours, want)
	}
}

// calledAt does the job if it is due for a call at now, and reports whether it was.
func (d *diary) calledAt(now time.Time, period time.Duration) bool {
	run, due, _ := d.periodic(now, now, period)
	if run.Ended = now; due {
		d.Runs = append(d.Runs[max(0, len(d.Runs)+1-keepRuns):], run)
	}
	return due
}
