package election

import (
	"slices"
	"testing"
	"time"
)

// dailyAt is a schedule: each day at an hour.
type dailyAt int

func (a dailyAt) Next(t time.Time) time.Time {
	next := t.Truncate(24 * time.Hour).Add(time.Duration(a) * time.Hour)
	if !next.After(t) {
		next = next.Add(24 * time.Hour)
	}
	return next
}

// TestPlan: processes follow a schedule and look each half hour. Each job takes two hours.
func TestPlan(t *testing.T) {
	type shift struct { // a time in which a process is there; all times are hours since a midnight
		from, to int
		plan     Schedule
		crashes  bool // in the middle of a job
	}
	for _, tt := range []struct {
		about        string
		shifts       []shift
		done, missed []int // the hours at which a job began, or was due
	}{
		{"each night", []shift{{0, 72, dailyAt(3), false}}, []int{3, 27, 51}, nil},
		{"an update at noon, and the time of the new schedule is over", []shift{{0, 12, dailyAt(3), false}, {12, 72, dailyAt(10), false}}, []int{3, 34, 58}, nil},
		{"an update at noon, and the time of the new schedule is to come", []shift{{0, 12, dailyAt(3), false}, {12, 72, dailyAt(15), false}}, []int{3, 15, 39, 63}, nil},
		{"no host on a weekend", []shift{{0, 12, dailyAt(3), false}, {57, 80, dailyAt(3), false}}, []int{3, 75}, []int{27}},
		{"no host for half an hour", []shift{{0, 26, dailyAt(3), false}, {28, 48, dailyAt(3), false}}, []int{3, 28}, nil},
		{"a host dies, and the next one comes at once", []shift{{0, 4, dailyAt(3), true}, {4, 24, dailyAt(3), false}}, []int{3, 4}, nil},
		{"a host dies, and the next one comes after a weekend", []shift{{0, 4, dailyAt(3), true}, {57, 80, dailyAt(3), false}}, []int{3, 75}, []int{27}},
	} {
		midnight := time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC)
		hour := func(t time.Time) int { return int(t.Sub(midnight) / time.Hour) }
		var d diary
		var done, missed []int
		for _, s := range tt.shifts {
			first := true
			for now := midnight.Add(time.Duration(s.from) * time.Hour); hour(now) < s.to; now = now.Add(30 * time.Minute) {
				late := max(DefaultMaxLate, now.Sub(midnight)-time.Duration(s.from)*time.Hour)
				run, due, err := d.scheduled(now, plan{Schedule: s.plan, first: first, late: late})
				if err != nil {
					t.Fatalf("%s: %v", tt.about, err)
				}
				if first = false; due {
					done = append(done, hour(now))
					if run.Ended = now.Add(2 * time.Hour); s.crashes && hour(run.Ended) > s.to {
						run.Ended = time.Time{}
					}
					d.Runs = append(d.Runs, run)
					now = now.Add(2 * time.Hour)
				}
			}
		}
		for _, r := range d.Runs {
			if r.Attempt == 0 {
				missed = append(missed, hour(r.Due))
			}
		}
		if !slices.Equal(done, tt.done) || !slices.Equal(missed, tt.missed) {
			t.Errorf("%s: the job began at %v and was missed at %v, want %v and %v", tt.about, done, missed, tt.done, tt.missed)
		}
	}
}
