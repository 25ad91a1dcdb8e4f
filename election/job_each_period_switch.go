package election

import (
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/period"
)

// beginPeriods sets where the first period begins, for a job that is new, was lost with the bucket,
// or has used Each or Once.
func (rec *jobRecord) beginPeriods(now time.Time, sched scheduleState) {
	from, known := rec.coveredByFormerRuns(now, sched)
	switch {
	case known:
	case !sched.covered.IsZero():
		from = sched.covered
	default:
		from = period.Start(sched, now)
		rec.FirstPeriod = from
	}
	rec.Since = from
	rec.Inherited = time.Time{}
	rec.BeforeClamp = nil

	// The last run counts as an attempt of the first period if it was due at that period's end, so
	// its finished steps are not repeated. The steps of any later run must not be used.
	if last := rec.lastAttempt(); last.Due.After(from) && !last.Due.Equal(sched.Next(from.UTC())) {
		rec.restartAt(now, from, sched.callerName)
		rec.Next = sched.Next(from.UTC())
	}
}

// coveredByFormerRuns returns up to which time Each or Once has done the job, if the record tells.
func (rec *jobRecord) coveredByFormerRuns(now time.Time, s Schedule) (covered time.Time, known bool) {
	periodEnd := func(r Run) time.Time {
		if rec.Since.IsZero() { // a crontab calls a little before or after the schedule's time
			return period.Start(s, r.Due.Add(crontabJitter(rec.Period)))
		}
		return r.Due
	}

	for _, r := range slices.Backward(rec.Runs) {
		switch {
		case r.isReset(): // an operator has dropped the periods before it
			return period.Start(s, r.Began), true
		case r.Result() == "ok" && !r.Due.IsZero():
			return periodEnd(r), true
		}
	}
	if last := rec.lastAttempt(); !last.Due.IsZero() {
		return previousTime(s, periodEnd(last)), true
	}
	if !rec.Next.IsZero() && !rec.Next.After(now) { // the first run of Each was due
		return previousTime(s, rec.Next), true
	}
	return time.Time{}, false
}

// rewindAfterLoss closes the gap that a new process leaves if it stores the job first after the
// bucket was lost. That process began with the current period, whereas this one has seen the lost
// record, and knows that earlier periods were still to run.
func (rec *jobRecord) rewindAfterLoss(now time.Time, sched scheduleState) {
	if rec.beginsAfter(sched.covered) {
		rec.restartAt(now, sched.covered, sched.callerName)
		rec.Next = sched.Next(sched.covered.UTC())
	}
}

// beginsAfter reports whether the record's first period begins after covered, which may be zero.
func (rec *jobRecord) beginsAfter(covered time.Time) bool {
	return !covered.IsZero() && rec.FirstPeriod.After(covered)
}

// leavePeriods makes the schedule of a process that has called Each replace one of EachPeriod, and
// reports whether it did. The process stands by while periods wait, because Each would drop them.
func (rec *jobRecord) leavePeriods(now time.Time, sched scheduleState) bool {
	if !sched.mayReplace(rec.Schedule) {
		return false
	}
	if rec.hasWaitingPeriods(now, sched) {
		sched.warnOnce("standing by, because " + waitingPeriodsAdvice(sched.resetCommand))
		return false
	}

	rec.Since = latestTime(now, rec.Covered())
	rec.Schedule = sched.id
	rec.Next = sched.Next(rec.Since.UTC())
	rec.FirstPeriod = time.Time{}
	rec.changed = true
	return true
}

// waitingPeriodsAdvice says why Each and Once do not run a job, and what to do.
func waitingPeriodsAdvice(resetCommand string) string {
	return "the job has periods that have not run; let a host with EachPeriod or --every-period finish them, " +
		"or leave them out permanently: " + resetCommand
}

// hasWaitingPeriods reports whether a period has ended that is not covered. s is the schedule of
// this process, or nil. It stands in for the job's own, which no host has applied since a reset.
func (rec *jobRecord) hasWaitingPeriods(now time.Time, s Schedule) bool {
	covered := rec.Covered()
	switch {
	case !rec.coversEveryPeriod():
		return false
	case rec.hasOpenPeriod():
		return true
	case !rec.Next.IsZero():
		return !rec.Next.After(now)
	case !rec.isResetPending(): // the schedule has ended
		return false
	case rec.lastReset().Began.Sub(covered) > maxClockDifference: // the reset was one to the past
		return true
	case s == nil:
		return false
	}

	end := s.Next(covered.UTC())
	return !end.IsZero() && now.Sub(end) > maxClockDifference
}
