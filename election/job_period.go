package election

import (
	"fmt"
	"slices"
	"time"
)

const (
	day = 24 * time.Hour
	// maxStoredPauses is the number of days in Job.Pauses. It reaches back to the same weekday.
	maxStoredPauses = 9
)

// A Pause is a gap between two calls of [Election.Once] that ran the job.
type Pause struct {
	From time.Time     `json:"from"`
	For  time.Duration `json:"for"`
}

// crontabJitter returns how far apart the calls of different hosts for the same crontab time may be.
func crontabJitter(period time.Duration) time.Duration { return min(period/20, 30*time.Second) }

// pauseEndTolerance is how long before the end of a pause a call may seem to have been made, and still run the job. The
// time of a call on the server's clock is an estimate, and a call that follows ResumeJob must not count as paused.
const pauseEndTolerance = 5 * time.Second

// callTime converts the time at which a call was due from this host's clock to the server's, which
// shows now.
func callTime(dueAt, now time.Time) time.Time { return now.Add(-max(time.Since(dueAt), 0)).Local() }

// periodicDueFunc returns the dueFunc for a call of Once that was due at a time on this host's
// clock. If the call must wait for the run's next attempt, because of a backoff or a pause, the
// function sets the wait of the run that it returns.
func (e *Election) periodicDueFunc(dueAt time.Time, period time.Duration) dueFunc {
	return func(rec *jobRecord, now time.Time) (run Run, due bool, err error) {
		called := callTime(dueAt, now)
		calledInPause := !called.Before(rec.pause.Since) && called.Add(pauseEndTolerance).Before(rec.pause.EndedBy(now))
		if rec.pause.ActiveAt(now) || calledInPause {
			if rec.isInPeriod(called, period) {
				run = rec.periodRun()
				run.wait = rec.pauseWait(now, called, period, e.retrier())
			}
			if run.wait > 0 {
				return run, false, nil
			}
			return run, false, e.pausedError(rec.pause)
		}

		if rec.hasWaitingPeriods(now, nil) { // a run of Once would end the job's periods
			return run, false, e.publicError(fmt.Errorf("%w: %s", ErrConfig, waitingPeriodsAdvice(e.dropPeriodsCommand())))
		}
		run, due, err = rec.decidePeriodic(now, called, period)
		if due || err != nil {
			return run, due, err
		}
		delay, canRetry := rec.retryDelay(now, rec.periodEnd(period, called), e.retrier())
		if canRetry && delay == 0 {
			return rec.lastRun().retryAt(now), true, nil
		}
		if canRetry {
			run.wait = delay
		}
		return run, false, nil
	}
}

// pauseWait returns how long a call waits for the end of the pause, or 0 if it does not. A call from
// before the pause waits while it may still continue the run of its period, because the crontab
// makes no other call that could.
func (rec *jobRecord) pauseWait(now, called time.Time, period time.Duration, p retrier) time.Duration {
	end := rec.periodEnd(period, called)
	_, canRetry := rec.retryDelay(now, end, p)
	canContinue := canRetry || rec.State(noRunner, now).awaitsResume()
	if !canContinue || !called.Before(rec.pause.Since) {
		return 0
	}

	if until := rec.pause.Until; !until.IsZero() && until.Before(end) {
		end = until
	}
	return max(end.Sub(now), 0)
}

// decidePeriodic decides whether the job is due for a call at the time called, which is in the crontab's
// time zone. It does no I/O.
func (rec *jobRecord) decidePeriodic(now, called time.Time, period time.Duration) (run Run, due bool, err error) {
	last := rec.lastRun()
	switch state := rec.State(noRunner, now); {
	case !rec.isInPeriod(called, period):
		run = Run{Began: now, Due: called.UTC(), Attempt: 1}
		rec.recordPause(run.Due)
	case state.awaitsResume():
		run = last.resumeAt(now)
	case state == RunAbandoned:
		return *last, false, last.givenUpError()
	default:
		return rec.periodRun(), false, nil
	}
	rec.Period = period
	rec.Schedule = ""
	rec.Since = time.Time{}
	rec.Next = time.Time{}
	rec.FirstPeriod = time.Time{}
	return run, true, nil
}

// isInPeriod reports whether a call at the time called belongs to the period of the last run.
func (rec *jobRecord) isInPeriod(called time.Time, period time.Duration) bool {
	return rec.lastRun() != nil && period > 0 && called.Before(rec.periodEnd(period, called))
}

// periodRun returns the latest attempt of the last regular run, which may be a manual run that has continued it. Other
// manual runs do not count, unless the record has no regular run.
func (rec *jobRecord) periodRun() Run {
	first := rec.lastRegularRun().First()
	for _, r := range slices.Backward(rec.Runs) {
		if r.First().Equal(first) {
			return r
		}
	}
	return *rec.lastRun()
}

// periodEnd returns the earliest time at which a call starts a new run. A nightly job must not skip a night
// because the last call was late, or because daylight saving time has begun since. So the period is
// shortened by these amounts, but not below 12 hours.
func (j *Job) periodEnd(period time.Duration, called time.Time) time.Time {
	last := j.lastRun().dueAt()
	if period <= 0 {
		return last
	}

	_, before := last.In(called.Location()).Zone()
	_, after := called.Zone()
	early := j.lateness(period) + time.Duration(max(after-before, 0))*time.Second
	return last.Add(max(period-early, min(period, day/2)) - crontabJitter(period))
}

// lateness returns how much later in the day the last run was called than earlier ones. An earlier call
// counts only if the period would have allowed the last call at that time of day.
func (j *Job) lateness(period time.Duration) (late time.Duration) {
	var calls []time.Time
	for _, r := range slices.Backward(j.Runs) {
		calls = append(calls, r.dueAt())
	}
	for periods, at := range slices.CompactFunc(calls, time.Time.Equal) {
		since := calls[0].Sub(at)
		if later := since % day; !at.IsZero() && later < day/2 && int((since-later)/period) >= periods {
			late = max(late, later)
		}
	}
	return late
}

// recordPause records the gap between the last call that ran the job and this one, if it is the longest of
// its day.
func (rec *jobRecord) recordPause(called time.Time) {
	last := rec.lastRun()
	if last == nil || last.dueAt().IsZero() {
		return
	}
	p := Pause{last.dueAt(), called.Sub(last.dueAt())}
	if n := len(rec.Pauses) - 1; n < 0 || !rec.Pauses[n].From.Truncate(day).Equal(p.From.Truncate(day)) {
		rec.Pauses = append(rec.Pauses[max(0, len(rec.Pauses)+1-maxStoredPauses):], p)
	} else if p.For > rec.Pauses[n].For {
		rec.Pauses[n] = p
	}
}
