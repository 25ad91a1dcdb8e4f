package election

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
)

// fakeMidnight is when fake time begins.
var fakeMidnight = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

func atHour(hours float64) time.Time {
	return fakeMidnight.Add(time.Duration(hours * float64(time.Hour)))
}

// periodFollower returns the state of a process that has just called EachPeriod.
func periodFollower(s Schedule) scheduleState {
	id := electionrecord.ScheduleID(scheduleID(s), true)
	return scheduleState{Schedule: s, id: id, everyPeriod: true, justStarted: true, warnOnce: func(string) {}}
}

// finishDuePeriods lets each run that is due at now succeed, and returns their periods in hours,
// such as "0-1 1-2". A period whose earlier steps count has a "+".
func finishDuePeriods(t *testing.T, rec *jobRecord, now time.Time, sched scheduleState) string {
	t.Helper()
	var periods []string
	for {
		rec.clampFutureTimes(now)
		run, due, err := rec.decideScheduled(now, sched)
		if err != nil {
			t.Fatalf("decideScheduled: %v", err)
		}
		if !due {
			return strings.Join(periods, " ")
		}

		period := fmt.Sprint(run.From.Sub(fakeMidnight).Hours(), "-", run.Due.Sub(fakeMidnight).Hours())
		if !run.Continues.IsZero() {
			period += "+"
		}
		periods = append(periods, period)
		run.Ended = now
		rec.Runs = append(rec.Runs, run)
		rec.trimRuns()
	}
}

func TestFirstPeriodAfterEachOrOnce(t *testing.T) {
	ran := func(hours float64, failure string) Run {
		return Run{PID: "a", Due: atHour(hours), Began: atHour(hours), Ended: atHour(hours), Attempt: 1, Failure: failure}
	}
	ofEach := func(runs ...Run) Job { return Job{Since: atHour(-100), Schedule: "every 1h0m0s", Runs: runs} }
	ofOnce := func(runs ...Run) Job { return Job{Period: 30 * time.Minute, Runs: runs} }
	const second = 1.0 / 3600
	var tenFailures []Run
	for hour := range maxStoredRuns {
		tenFailures = append(tenFailures, ran(float64(hour-6), "503"))
	}
	dropped := Run{Began: atHour(3.5), Ended: atHour(3.5), Manual: true, Canceled: true}

	for name, tt := range map[string]struct {
		stored   Job
		schedule Schedule
		want     string
	}{
		"a new job":                       {Job{}, Every(time.Hour), ""},
		"Each has succeeded":              {ofEach(ran(2, "")), Every(time.Hour), "2-3 3-4"},
		"the last run has failed":         {ofEach(ran(2, ""), ran(3, "503")), Every(time.Hour), "2-3+ 3-4"},
		"the last two runs have failed":   {ofEach(ran(1, ""), ran(2, "503"), ran(3, "503")), Every(time.Hour), "1-2 2-3 3-4"},
		"no stored run has succeeded":     {ofEach(tenFailures...), Every(time.Hour), "2-3+ 3-4"},
		"no host has done the first run":  {Job{Since: atHour(2.5), Schedule: "x", Next: atHour(3)}, Every(time.Hour), "2-3 3-4"},
		"the schedule changes too":        {ofEach(ran(1, "")), Every(2 * time.Hour), "1-2 2-4"},
		"an operator has dropped periods": {ofEach(ran(1, ""), dropped), Every(time.Hour), "3-4"},
		"a crontab called a little early": {ofOnce(ran(2-5*second, "")), Every(time.Hour), "2-3 3-4"},
		"a crontab called a little late":  {ofOnce(ran(2+5*second, "")), Every(time.Hour), "2-3 3-4"},
		"a crontab's only run has failed": {ofOnce(ran(3+5*second, "503")), Every(time.Hour), "2-3 3-4"},
	} {
		rec := jobRecord{Job: tt.stored}
		rec.Runs = slices.Clone(rec.Runs)
		if got := finishDuePeriods(t, &rec, atHour(4.5), periodFollower(tt.schedule)); got != tt.want {
			t.Errorf("%s: the periods are %q, want %q", name, got, tt.want)
		}
	}
}

// The server's clock is wrong by three days for a while, and this host's clock is right.
func TestWrongServerClockRunsNoPeriodEarlyOrTwice(t *testing.T) {
	for name, shift := range map[string]time.Duration{"ahead": 3 * day, "behind": -3 * day} {
		synctest.Test(t, func(t *testing.T) {
			var rec jobRecord
			sched := periodFollower(Every(time.Hour))
			var got []string
			for _, shift := range []time.Duration{0, 0, shift, 0} {
				got = append(got, finishDuePeriods(t, &rec, time.Now().Add(shift), sched))
				time.Sleep(time.Hour)
			}

			if got, want := strings.Join(strings.Fields(strings.Join(got, " ")), " "), "0-1 1-2 2-3"; got != want {
				t.Errorf("with a clock that is %s, the periods are %q, want %q", name, got, want)
			}
		})
	}
}

func TestBackoffOfAClockThatWasAheadEnds(t *testing.T) {
	sched := periodFollower(Every(time.Hour))
	failed := Run{From: atHour(0), Due: atHour(1), Began: atHour(73), Ended: atHour(73), RetryAt: atHour(73.1), Attempt: 1, Failure: "503"}
	rec := jobRecord{Since: atHour(0), Schedule: sched.id, Next: atHour(2), Runs: []Run{failed}}

	if got, want := finishDuePeriods(t, &rec, atHour(1.5), sched), "0-1+"; got != want {
		t.Errorf("the periods are %q, want %q", got, want)
	}
}

func TestAbandonedPeriodIsRetriedAtTheNextTime(t *testing.T) {
	sched := periodFollower(Every(time.Hour))
	crashed := Run{From: atHour(0), Due: atHour(1), Began: atHour(1.1), Attempt: MaxAttempts}
	rec := jobRecord{Since: atHour(0), Schedule: sched.id, Next: atHour(2), Runs: []Run{crashed}}

	if got := finishDuePeriods(t, &rec, atHour(1.9), sched); got != "" {
		t.Errorf("before the next time, the periods are %q, want none", got)
	}
	if got, want := finishDuePeriods(t, &rec, atHour(2), sched), "0-1+ 1-2"; got != want {
		t.Errorf("at the next time, the periods are %q, want %q", got, want)
	}
}

// untilNoon is a schedule that has the times 11:00 and 12:00.
type untilNoon struct{}

func (untilNoon) Next(t time.Time) time.Time {
	for _, at := range []time.Time{atHour(11), atHour(12)} {
		if at.After(t) {
			return at
		}
	}
	return time.Time{}
}

func TestPeriodsEndWithTheirSchedule(t *testing.T) {
	sched := periodFollower(untilNoon{})
	sched.warnOnce = func(message string) { t.Errorf("got the warning %q, want none", message) }
	last := Run{From: atHour(11), Due: atHour(12), Began: atHour(12), Ended: atHour(12), RetryAt: atHour(12.1), Attempt: 1, Failure: "503"}
	rec := jobRecord{Since: atHour(11), Schedule: sched.id, Runs: []Run{last}}

	retry, due, err := rec.decideScheduled(atHour(20), sched)
	if !due || err != nil {
		t.Fatalf("after a failure, decideScheduled = %v, %v, want a retry", due, err)
	}

	retry.Ended = retry.Began
	rec.Runs = append(rec.Runs, retry)
	if _, _, err := rec.decideScheduled(atHour(21), sched); !errors.Is(err, ErrNoTime) {
		t.Errorf("after a success, decideScheduled = %v, want ErrNoTime", err)
	}
}

// In a stored record, the runs may lack From, and a manual run may have the time of the last entry.
func TestResetSurvivesAManualRunWithoutAPeriod(t *testing.T) {
	sched := periodFollower(Every(time.Hour))
	var rec jobRecord
	finishDuePeriods(t, &rec, atHour(0.5), sched)
	finishDuePeriods(t, &rec, atHour(3.5), sched)
	rec.restartAt(atHour(3.6), atHour(1.5), "operator")

	manual := rec.manualRun(atHour(3.7))
	manual.Ended = manual.Began
	rec.Runs = append(rec.Runs, manual)
	for i := range rec.Runs {
		rec.Runs[i].From = time.Time{}
	}

	if got, want := finishDuePeriods(t, &rec, atHour(3.8), sched), "1-2 2-3"; got != want {
		t.Errorf("the periods are %q, want %q", got, want)
	}
}

func TestEachWarnsOfWaitingPeriods(t *testing.T) {
	var rec jobRecord
	finishDuePeriods(t, &rec, atHour(0.5), periodFollower(Every(time.Hour)))
	var warning string
	sched := scheduleState{
		Schedule: Every(time.Hour), id: "every 1h0m0s", justStarted: true,
		resetCommand: "the reset", warnOnce: func(message string) { warning = message },
	}

	if _, due, err := rec.decideScheduled(atHour(3.5), sched); due || err != nil {
		t.Errorf("decideScheduled = %v, %v, want the process to stand by", due, err)
	}
	if !strings.HasSuffix(warning, "the reset") {
		t.Errorf("the warning is %q, want the command that drops the periods", warning)
	}
}
