package election

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestDecidePeriodic(t *testing.T) {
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
		{"interrupted in this period", []Run{done, broken}, at(5), true, 2, false},
		{"interrupted in the previous period", []Run{broken}, at(23), true, 1, false},
		{"interrupted too often", []Run{last}, at(5), false, MaxAttempts, true},
		{"stopped in the last attempt", []Run{told}, at(5), true, MaxAttempts, false},
		{"interrupted too often in the previous period", []Run{last}, at(23), true, 1, false},
		{"began late in the one before", []Run{{Due: at(3), Began: at(8), Ended: at(9), Attempt: 1}}, at(23), true, 1, false},
		{"repeated by hand in the one before", []Run{{Due: at(3), Began: at(22), Ended: at(22), Attempt: 1, Manual: true}}, at(23), true, 1, false},
		{"only tried by hand", []Run{{Began: at(22), Ended: at(22), Attempt: 1, Manual: true}}, at(23), true, 1, false},
	} {
		run, due, err := (&jobRecord{Runs: tt.runs}).decidePeriodic(tt.now, tt.now, 20*time.Hour)
		if due != tt.due || run.Attempt != tt.attempt || errors.Is(err, ErrGivenUp) != tt.given || due && !run.Began.Equal(tt.now) {
			t.Errorf("%s: periodic() = %+v, %t, %v; want attempt %d, %t", tt.name, run, due, err, tt.attempt, tt.due)
		}
	}
}

// Three hosts have one line in their crontabs. The job is done once for each time of the line, whichever period people type.
func TestCrontabRunsOnceWithAnyUsualPeriod(t *testing.T) {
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
			var rec jobRecord
			for i, late := range tt.late {
				called := time.Date(2027, 3, 1, 3, i*int(tt.every/time.Minute), 0, 0, berlin).Add(late)
				for host, after := range []time.Duration{0, time.Second, period / 3} {
					if due := rec.calledAt(called.Add(after), period); due != (host == 0) {
						t.Errorf("%s, period %v: call %d of host %d is due: %t", tt.about, period, i, host, due)
					}
				}
			}
		}
	}
	// A line that calls more often does not shorten the period.
	for _, period := range []time.Duration{5 * time.Minute, h, 13 * h, 20 * h, day, 30 * h} {
		var rec jobRecord
		for at := time.Duration(0); at < 12*period; at += time.Minute {
			if due := rec.calledAt(time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC).Add(at), period); due != (at%period == 0) {
				t.Fatalf("period %v: the call after %v is due: %t", period, at, due)
			}
		}
	}
}

// The manual advises half the interval, and timers that make up no call later than that. In this
// simulation, the whole interval loses runs to jitter, and half of it to calls that are made up.
func TestAdvisedPeriodLosesNoRun(t *testing.T) {
	const nights = 365
	for name, tt := range map[string]struct {
		period    time.Duration
		jitter    time.Duration // of every call
		maxLate   time.Duration // of one call in ten
		wantWrong bool
	}{
		"half, with jitter":               {period: day / 2, jitter: 6 * time.Hour},
		"half, with late calls":           {period: day / 2, jitter: time.Minute, maxLate: 11 * time.Hour},
		"half, with calls at any time":    {period: day / 2, jitter: time.Minute, maxLate: 23 * time.Hour, wantWrong: true},
		"the whole interval, with jitter": {period: day, jitter: time.Hour, wantWrong: true},
	} {
		random := rand.New(rand.NewPCG(1, 2))
		upTo := func(limit time.Duration) time.Duration { return time.Duration(random.Int64N(int64(limit) + 1)) }
		var rec jobRecord
		wrong := 0
		for night := range nights {
			delays := []time.Duration{upTo(tt.jitter), upTo(tt.jitter)} // of two hosts
			for host := range delays {
				if random.IntN(10) == 0 {
					delays[host] += upTo(tt.maxLate)
				}
			}
			slices.Sort(delays)

			runs := 0
			for _, delay := range delays {
				if rec.calledAt(time.Date(2027, 3, 1+night, 3, 0, 0, 0, time.UTC).Add(delay), tt.period) {
					runs++
				}
			}
			if runs != 1 {
				wrong++
			}
		}
		if (wrong > 0) != tt.wantWrong {
			t.Errorf("%s: %d of %d nights had no run or two, want any: %t", name, wrong, nights, tt.wantWrong)
		}
	}
}

// A crontab calls each hour on working days. The record has the longest pause of each of its last days.
func TestLongestGapOfEachDayIsStored(t *testing.T) {
	var rec jobRecord
	for hour := range 15*24 + 2 {
		if hour/24%7 < 5 {
			rec.calledAt(time.Date(2027, 3, 1, hour, 0, 0, 0, time.UTC), time.Minute)
		}
	}
	var hours []float64
	for _, p := range rec.Pauses {
		hours = append(hours, p.For.Hours())
	}
	if want := []float64{1, 49, 1, 1, 1, 1, 49, 1, 1}; !slices.Equal(hours, want) {
		t.Errorf("the pauses are %v, want %v", hours, want)
	}
}

// calledAt does the job if it is due for a call at now, and reports whether it was.
func (rec *jobRecord) calledAt(now time.Time, period time.Duration) bool {
	run, due, _ := rec.decidePeriodic(now, now, period)
	if run.Ended = now; due {
		rec.Runs = append(rec.Runs[max(0, len(rec.Runs)+1-maxStoredRuns):], run)
	}
	return due
}

// A job is done. Then the server's clock shows a time long ago for a moment, as that of a machine that has just
// started. The job is not done again before its next time, neither during that moment nor afterwards.
func TestClockIsBehindForAMoment(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2027, 3, 1, hour, 0, 0, 0, time.UTC) }
	for _, ago := range []time.Duration{30 * time.Hour, 365 * 24 * time.Hour} {
		rec := jobRecord{Since: at(1), Runs: []Run{{PID: "a", Began: at(3), Ended: at(4), Attempt: 1, Due: at(3)}}}
		for _, tt := range []struct {
			now time.Time
			due bool
		}{
			{at(5), false}, {at(5).Add(-ago), false}, {at(5).Add(time.Minute - ago), false},
			{at(5).Add(-ago - 48*time.Hour), false}, // and yet another server
			{at(3).Add(30 * time.Minute), false},    // a server whose clock is half an hour behind
			{at(6), false}, {at(26), false}, {at(27), true},
		} {
			rec.clampFutureTimes(tt.now)
			if _, due, err := (&jobRecord{Job: rec.Job}).decidePeriodic(tt.now, tt.now, 24*time.Hour); due != tt.due || err != nil {
				t.Errorf("%v ago: at %v a period has passed: %t, %v; want %t", ago, tt.now, due, err, tt.due)
			}
			if _, due, err := rec.decideScheduled(tt.now, scheduleState{Schedule: dailyAt(3), maxLate: DefaultMaxLate, startedAt: time.Now()}); due != tt.due || err != nil {
				t.Errorf("%v ago: at %v the schedule is due: %t, %v; want %t", ago, tt.now, due, err, tt.due)
			}
			value := natstest.Must(json.Marshal(rec))(t) // as the next leader reads it
			rec = jobRecord{}
			natstest.Check(t, json.Unmarshal(value, &rec))
		}
	}
}

// No host is up on Monday, and a person does the job by hand. A host that starts in time on Tuesday does that day's job.
func TestManualRunDoesNotSuppressTheNextScheduledRun(t *testing.T) {
	monday := time.Date(2026, 12, 21, 3, 0, 0, 0, time.UTC)
	byHand := Run{Began: monday.Add(6 * time.Hour), Ended: monday.Add(7 * time.Hour), Attempt: 1, Manual: true}
	var rec jobRecord
	rec.Since, rec.Next, rec.Runs = monday.Add(-time.Hour), monday, []Run{byHand}
	tuesday := monday.Add(24 * time.Hour)
	run, due, err := rec.decideScheduled(tuesday.Add(20*time.Minute), scheduleState{Schedule: dailyAt(3), justStarted: true, maxLate: DefaultMaxLate, startedAt: time.Now()})
	if !due || err != nil || !run.Due.Equal(tuesday) {
		t.Errorf("scheduled = %+v, %t, %v; want the run of %v", run, due, err, tuesday)
	}
}

// dailyAt is a schedule: each day at an hour.
type dailyAt int

func (a dailyAt) Next(t time.Time) time.Time {
	next := t.Truncate(24 * time.Hour).Add(time.Duration(a) * time.Hour)
	if !next.After(t) {
		next = next.Add(24 * time.Hour)
	}
	return next
}

// Processes follow a schedule and look each half hour. Each job takes two hours.
func TestDecideScheduledRunsAndMissesTimes(t *testing.T) {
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
		var rec jobRecord
		var done, missed []int
		for _, s := range tt.shifts {
			first := true
			for now := midnight.Add(time.Duration(s.from) * time.Hour); hour(now) < s.to; now = now.Add(30 * time.Minute) {
				late := max(DefaultMaxLate, now.Sub(midnight)-time.Duration(s.from)*time.Hour)
				run, due, err := rec.decideScheduled(now, scheduleState{Schedule: s.plan, justStarted: first, maxLate: late, startedAt: time.Now()})
				if err != nil {
					t.Fatalf("%s: %v", tt.about, err)
				}
				if first = false; due {
					done = append(done, hour(now))
					if run.Ended = now.Add(2 * time.Hour); s.crashes && hour(run.Ended) > s.to {
						run.Ended = time.Time{}
					}
					rec.Runs = append(rec.Runs, run)
					now = now.Add(2 * time.Hour)
				}
			}
		}
		for _, r := range rec.Runs {
			if r.Attempt == 0 {
				missed = append(missed, hour(r.Due))
			}
		}
		if !slices.Equal(done, tt.done) || !slices.Equal(missed, tt.missed) {
			t.Errorf("%s: the job began at %v and was missed at %v, want %v and %v", tt.about, done, missed, tt.done, tt.missed)
		}
	}
}
