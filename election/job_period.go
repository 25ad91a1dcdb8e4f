package election

import (
	"slices"
	"time"
)

const (
	day = 24 * time.Hour
	// keepPauses is how many days have their pause kept: enough to reach back a week.
	keepPauses = 9
)

// A Pause is a time in which no call of [Election.Once] did the job.
type Pause struct {
	From time.Time     `json:"from"`
	For  time.Duration `json:"for"`
}

// jitter returns by how much the calls of one time of a crontab may differ.
func jitter(period time.Duration) time.Duration { return min(period/20, 30*time.Second) }

// periodicAt returns how to decide for a call that was due at a time of this host's clock.
func periodicAt(due time.Time, period time.Duration) decider {
	return func(d *diary, now time.Time) (Run, bool, error) {
		return d.periodic(now, now.Add(-max(time.Since(due), 0)).Local(), period)
	}
}

// periodic decides at now whether a job is due for a call at the time called, in the crontab's time zone. It does no I/O.
func (d *diary) periodic(now, called time.Time, period time.Duration) (run Run, due bool, err error) {
	switch last := d.last(); {
	case last == nil || period <= 0 || !called.Before(d.periodEnd(period, called)):
		run = Run{Began: now, Due: called.UTC(), Attempt: 1}
		d.notePause(run.Due)
	case !last.Ended.IsZero():
		return *last, false, nil
	case last.spent():
		return *last, false, last.givenUp()
	case !d.Resumable(): // a trial, which does not count
		if regular := d.regular(); !regular.Began.IsZero() {
			return regular, false, nil
		}
		return *last, false, nil
	default:
		run = last.again(now)
	}
	d.Period, d.Schedule, d.Since, d.Next = period, "", time.Time{}, time.Time{}
	return run, true, nil
}

// periodEnd returns from when on a call begins a new job. A nightly job must not lose a night because the last call was
// late, or because clocks were put forward since. So a period is shortened by these times, but not below 12 hours.
func (d *diary) periodEnd(period time.Duration, called time.Time) time.Time {
	last := d.last().dueAt()
	_, before := last.In(called.Location()).Zone()
	_, after := called.Zone()
	early := d.lateness(period) + time.Duration(max(after-before, 0))*time.Second
	return last.Add(max(period-early, min(period, day/2)) - jitter(period))
}

// lateness returns by how much the last job was called later in the day than earlier ones. An earlier call counts only
// if the period would have allowed the last call at that time of day.
func (d *diary) lateness(period time.Duration) (late time.Duration) {
	var calls []time.Time
	for _, r := range slices.Backward(d.Runs) {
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

// notePause notes the time between the last call that did the job, and this one.
func (d *diary) notePause(called time.Time) {
	last := d.last()
	if last == nil || last.dueAt().IsZero() {
		return
	}
	p := Pause{last.dueAt(), called.Sub(last.dueAt())}
	if n := len(d.Pauses) - 1; n < 0 || !d.Pauses[n].From.Truncate(day).Equal(p.From.Truncate(day)) {
		d.Pauses = append(d.Pauses[max(0, len(d.Pauses)+1-keepPauses):], p)
	} else if p.For > d.Pauses[n].For {
		d.Pauses[n] = p
	}
}
