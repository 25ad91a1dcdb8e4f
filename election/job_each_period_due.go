package election

import (
	"fmt"
	"time"
)

// maxClockDifference is how far the clocks of a host and the server may differ without an effect on
// periods.
const maxClockDifference = time.Minute

// decidePeriod is decideScheduled for a process that has called EachPeriod.
func (rec *jobRecord) decidePeriod(now time.Time, sched scheduleState) (run Run, due bool, err error) {
	own := rec.selectPeriodSchedule(now, sched)
	if own {
		rec.rewindAfterLoss(now, sched)
		rec.completeReset(sched)
	}

	// A process with another schedule only helps with an open period, whose bounds are stored.
	var startAt time.Time
	switch {
	case rec.hasOpenPeriod():
		run, startAt = rec.nextAttempt(now, sched)
	case own:
		startAt, err = nextTime(sched, rec.Since)
		run = Run{Began: now, Due: startAt, Attempt: 1}
	default:
		return Run{wait: standbyInterval}, false, nil
	}
	if own {
		rec.updatePeriodNext(sched)
	}
	run.From = rec.Since

	paused := rec.pause.ActiveAt(now)
	wait := startAt.Sub(now)
	if early := time.Until(run.Due.Add(-maxClockDifference)); early > max(wait, 0) {
		if wait <= 0 {
			sched.warnOnce("a period waits, because the server's clock is ahead of this host's; synchronize the clocks")
		}
		wait = early
	}

	due = err == nil && wait <= 0 && !paused
	if !due && sched.isRequestedAfter(rec.lastAttempt()) {
		manual, refused := rec.manualPeriod(now)
		run, due = manual, refused == nil
	}

	switch {
	case due:
		run.Began = rec.distinctStart(now)
		if own {
			rec.Next = sched.Next(latestTime(run.Due, rec.Since).UTC())
		}
		return run, true, nil
	case err != nil:
		return Run{}, false, err
	case paused && rec.pause.Until.IsZero():
		return Run{wait: pausePollInterval}, false, nil
	case paused:
		return Run{wait: min(rec.pause.Until.Sub(now), pausePollInterval)}, false, nil
	case rec.hasOpenPeriod():
		return Run{wait: min(wait, standbyInterval)}, false, nil
	}
	return Run{wait: min(wait, clockCheckInterval)}, false, nil
}

// selectPeriodSchedule is selectSchedule for a process that has called EachPeriod. If the job
// covers every period afterwards, rec.Since is where its next period begins.
func (rec *jobRecord) selectPeriodSchedule(now time.Time, sched scheduleState) (own bool) {
	if rec.coversEveryPeriod() {
		rec.Since = rec.Covered()
	}
	if rec.hasSchedule(sched) {
		return true
	}
	if !sched.mayReplace(rec.Schedule) {
		return false
	}

	if !rec.coversEveryPeriod() {
		rec.beginPeriods(now, sched)
	}
	rec.Schedule = sched.id
	rec.changed = true
	return true
}

// updatePeriodNext sets rec.Next to the end of the first period that has had no attempt, if the
// stored time is outdated. A time that only differs stays, or a schedule with jitter would cause a
// write at each check.
func (rec *jobRecord) updatePeriodNext(s Schedule) {
	attempted := rec.Since
	if rec.hasOpenPeriod() {
		attempted = rec.lastRun().Due
	}
	if !rec.changed && rec.Next.After(attempted) {
		return
	}

	next := s.Next(attempted.UTC())
	rec.changed = rec.changed || !next.Equal(rec.Next)
	rec.Next = next
}

// nextAttempt returns the next attempt of the open period, and when this process may start it.
func (rec *jobRecord) nextAttempt(now time.Time, sched scheduleState) (run Run, startAt time.Time) {
	last, state := rec.lastAttempt(), rec.State(noRunner, now)
	switch {
	case state.awaitsResume():
		return last.resumeAt(now), now
	case last.Began.Sub(now) > maxClockDifference: // the server's clock was ahead, and so is the end of the backoff
		startAt = now
	case state == RunAbandoned: // the job may be what crashes its hosts, so it does that no more often than under Each
		startAt = firstNonZero(sched.Next(last.Began.UTC()), last.Began.Add(DefaultMaxBackoff))
	case last.RetryAt.IsZero(): // the attempt was one of Each or Once
		startAt = now
	case last.PID == sched.retrier.pid:
		startAt = last.RetryAt.Add(sameProcessRetryDelay)
	default:
		startAt = last.RetryAt
	}
	return last.retryAt(now), startAt
}

// manualPeriod returns a manual run for the oldest period that has ended and is not covered, or
// else for the last period. It needs no schedule. The error wraps ErrNoPeriod.
func (rec *jobRecord) manualPeriod(now time.Time) (Run, error) {
	rec.Since = rec.Covered()
	last, run := rec.lastAttempt(), rec.manualRun(rec.distinctStart(now))
	nextHasEnded := !rec.Next.IsZero() && !rec.Next.After(now) && time.Until(rec.Next) <= maxClockDifference

	switch {
	case rec.hasOpenPeriod():
		run.From = rec.Since
		run.Retry = last.Retry
		if !last.Ended.IsZero() {
			run.Retry++
		}
	case rec.isNextPeriodUnknown():
		return Run{}, fmt.Errorf("%w: only a host of the job knows where the next period ends, so start one", ErrNoPeriod)
	case nextHasEnded:
		run = Run{Began: run.Began, From: rec.Since, Due: rec.Next, Attempt: 1, Manual: true}
	case last.From.IsZero():
		return Run{}, fmt.Errorf("%w: wait for the end of the current period, or reset the job to an earlier one", ErrNoPeriod)
	default:
		run.From = last.From
	}
	return run, nil
}

// isNextPeriodUnknown reports whether a process without the schedule has moved the job, by a reset
// or a manual run, and no host has stored the end of the next period since.
func (rec *jobRecord) isNextPeriodUnknown() bool {
	if rec.Next.IsZero() {
		return rec.isResetPending()
	}
	return !rec.Next.After(rec.Covered())
}

// distinctStart returns now, or just after the start of the last attempt if that is no earlier.
// Runs and their steps are identified by their start, and periods follow each other so closely
// that a coarse clock, or that of a test, gives several the same time.
func (rec *jobRecord) distinctStart(now time.Time) time.Time {
	if last := rec.lastAttempt().Began; !now.After(last) && last.Sub(now) < time.Second {
		return last.Add(time.Nanosecond)
	}
	return now
}
