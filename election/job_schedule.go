package election

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/electionrecord"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// A Schedule says when a job is due. Next returns the first time after the given one, or the zero
// time if there is none. [Every] returns the schedule of an interval. The schedules of the common cron
// libraries have this method, too: with github.com/netresearch/go-cron, cron.ParseStandard("55 23 * * *")
// makes a daily one.
//
// The given time is in UTC on every host. So a schedule that has no time zone of its own, such as
// that of "0 3 * * *", is in UTC, too. With most cron libraries, you choose another one like this:
// "CRON_TZ=Europe/Berlin 0 3 * * *".
//
// Processes compare their schedules, so that only one applies to a job. If a Schedule has a String method,
// they compare its result, which should have up to 256 bytes, and package status shows it. Otherwise they compare
// a checksum of the results of Next for some hundred times in 2024. So a schedule that adds random jitter
// needs a String method.
type Schedule interface {
	Next(time.Time) time.Time
}

// Each runs a job at each time of a schedule, until ctx is done or the node is closed. If several processes
// call it, one of them runs the job each time. The job never runs twice at once, and is not repeated for a
// time once it is done. If its process stops during a run, the next leader resumes the run at once: see
// [MaxAttempts] and [Step].
//
// If scheduled times pass during a run, the job runs once more afterwards, for all of them. If they pass
// while no process is running, the job runs once for those within the last Config.MaxLate. Earlier ones are
// recorded as a missed run.
//
// f receives the time for which the job is due. Its result is treated as in [Election.Once]. An error of f
// is stored and logged, and Each continues. After an error that wraps [ErrNotBegun], this process leaves
// the job to others for a minute.
//
// The schedule begins when Each is first called, and follows the server's clock, so the clocks of the
// processes do not matter. If that clock is set back by more than a day, the schedule continues from there.
//
// Give all processes the same schedule, in the same time zone. If they differ, the schedule of the process
// that called Each last applies. The other processes stand by, and only resume interrupted runs. While that
// process is gone or has lost its lease, the one that started before it decides. Package status reports a
// disagreement that lasts. Releases before 0.4.0 do not stand by.
//
// A process leads only when the job is due or its record must change. If this node may not lead, the error
// wraps [fabric.ErrPassive], [fabric.ErrNotCandidate] or [fabric.ErrPermission]. After other errors, Each
// logs a warning and retries every second.
func (e *Election) Each(ctx context.Context, s Schedule, f func(ctx context.Context, t *Term, due time.Time) error) error {
	if err := checkSchedule(s); err != nil {
		return e.publicError(err)
	}
	asks, stop, err := e.runRequests()
	if err != nil {
		return e.publicError(err)
	}
	defer stop()
	sched := scheduleState{Schedule: s, id: scheduleID(s), justStarted: true, startedAt: time.Now()}
	sched.compareFollowers = e.followerComparison(ctx, sched.id)
	announced, stopAnnouncing := e.announceFollower(ctx, sched.id)
	defer stopAnnouncing()
	for led := false; ; { // once this node has led, a permission error is taken to be temporary
		sched.maxLate = max(e.cfg.MaxLate, time.Since(sched.startedAt))
		next, err := e.runIfDue(ctx, &sched, f, &led)
		is := func(target error) bool { return errors.Is(err, target) }
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case is(ErrNoTime), is(fabric.ErrPassive), is(fabric.ErrNotCandidate), is(fabric.ErrClosed), !led && is(fabric.ErrPermission):
			return err
		case err != nil && !is(errNothingDue) && e.node.Context().Err() == nil:
			e.cfg.Logger.Warn("cannot follow the schedule; retrying", "election", e.cfg.Name, "pid", e.node.PID(), "err", err)
			next = time.Now().Add(time.Second)
		}
		select {
		case <-time.After(time.Until(next)):
			sched.requestedAfter = nil
		case <-announced: // another schedule may have taken effect while this process had no lease
			sched.requestedAfter = nil
		case after := <-asks:
			sched.requestedAfter = &after
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-e.node.Context().Done():
			return context.Cause(e.node.Context())
		}
	}
}

// runIfDue runs the job if it is due, and returns when to check again.
func (e *Election) runIfDue(
	ctx context.Context, sched *scheduleState, f func(ctx context.Context, t *Term, due time.Time) error, led *bool,
) (next time.Time, err error) {
	campaign, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ifDue := e.jobLeasePolicy(func() time.Duration {
		wait, err := e.timeUntilDue(campaign, *sched)
		if wait == 0 && err == nil {
			return 0
		}
		next, sched.justStarted = time.Now().Add(wait), sched.justStarted && err != nil
		stop(cmp.Or(err, errNothingDue))
		return clockCheckInterval
	})
	err = e.leadWithPolicy(campaign, ifDue, func(ctx context.Context, t *Term) error {
		*led = true
		run, due, err := t.beginNext(ctx, funcName(f), *sched)
		next = time.Now().Add(run.wait) // if the term is lost and won again, the last value counts
		if errors.Is(err, ErrNameTaken) {
			e.cfg.Logger.Error("this job was skipped: give each job its own name", "election", e.cfg.Name, "pid", e.node.PID(), "err", err)
			err = nil
		}
		sched.justStarted = sched.justStarted && err != nil
		if !due || err != nil {
			return err
		}
		result := f(ctx, t, firstNonZero(run.Due, run.Began))
		if _, err = t.finishRun(ctx, result); err == errInterrupted {
			return fmt.Errorf("job interrupted: %v", result) // not wrapped, so that Each does not mistake f's error for its own
		}
		if result != nil && !t.canceled() {
			e.cfg.Logger.Warn("job failed", "election", e.cfg.Name, "pid", e.node.PID(), "err", result)
		}
		if errors.Is(result, ErrNotBegun) {
			next = time.Now().Add(notBegunCooldown)
		}
		return err
	})
	return next, err
}

// ErrNoTime means that a schedule has no further time.
var ErrNoTime = errors.New("election: the schedule has ended")

// errNothingDue cancels a campaign that has nothing to run.
var errNothingDue = errors.New("election: nothing is due")

const (
	// clockCheckInterval is the longest that a process sleeps before it reads the server's clock and the
	// job record again.
	clockCheckInterval = 10 * time.Minute
	// notBegunCooldown is how long a process that could not start the job leaves it to others.
	notBegunCooldown = time.Minute
	// standbyInterval is how often a process with another schedule checks whether it is now the one that started last.
	standbyInterval = 30 * time.Second
)

// A scheduleState is a schedule together with the state of the process that follows it.
type scheduleState struct {
	Schedule
	id string // identifies the schedule; empty for BeginNext, which does not compare schedules
	// compareFollowers reads the running processes that follow the job. It reports whether the one that started last has
	// this schedule, and whether any has the schedule inEffect.
	compareFollowers func(inEffect string) (newest, followed bool)

	justStarted    bool          // the process has not compared its schedule with the stored one yet
	maxLate        time.Duration // how long after its time a job may begin
	startedAt      time.Time     // when the process started to follow, on its own clock
	requestedAfter *time.Time    // the start of the run after which AskRun wants another; nil without a request
}

// BeginNext is like [Term.Begin] for a job with a schedule. It is low-level: unlike [Election.Each], it
// does not compare s with the schedules of other processes, or notice that it has changed. If due is false,
// [Run.Wait] returns how long to wait before the next call.
func (t *Term) BeginNext(ctx context.Context, s Schedule) (run Run, due bool, err error) {
	if err := checkSchedule(s); err != nil {
		return Run{}, false, t.e.publicError(err)
	}
	return t.beginNext(ctx, "", scheduleState{Schedule: s, maxLate: t.e.cfg.MaxLate})
}

func (t *Term) beginNext(ctx context.Context, function string, sched scheduleState) (run Run, due bool, err error) {
	return t.beginRun(ctx, runRequest{function: function, calledAt: firstNonZero(sched.startedAt, time.Now()), followsSchedule: true, decide: func(rec *jobRecord, now time.Time) (Run, bool, error) {
		return rec.decideScheduled(now, sched)
	}})
}

// timeUntilDue reads the job record without leading, and returns how long to sleep, or 0 if this node
// should lead and decide. A stale read is safe: if a run is missing, its time seems due, and the leader
// checks again. It returns only errors that a leader would get too.
func (e *Election) timeUntilDue(ctx context.Context, sched scheduleState) (time.Duration, error) {
	rec, now, err := e.peekJobRecord(ctx)
	if _, foreign := errors.AsType[*lease.ForeignError](err); foreign {
		return 0, err
	}
	if errors.Is(err, ErrForeign) {
		return 0, &lease.ForeignError{Key: bucketkey.ElectionValue(e.cfg.Name, electionrecord.JobValue)}
	}
	if err != nil || rec.Since.IsZero() || rec.unmarkedAbandonedRun() != nil {
		return 0, nil
	}
	if info := e.describeCaller(runRequest{calledAt: sched.startedAt, followsSchedule: true}, now); rec.isNewCaller(info) || rec.isNameClash(info, now) && rec.isNewRival(info.command) {
		return 0, nil
	}
	run, due, err := rec.decideScheduled(now, sched)
	if due || rec.changed || errors.Is(err, ErrNoTime) {
		return 0, nil
	}
	return run.wait, err
}

// Wait returns how long to wait before the next call of [Term.BeginNext], if nothing was due.
func (r Run) Wait() time.Duration { return r.wait }

// selectSchedule decides whose schedule is in effect, and reports whether it is sched. The running process that started
// last decides. One that has just started knows that without reading the others' records.
func (rec *jobRecord) selectSchedule(now time.Time, sched scheduleState) (own bool) {
	switch {
	case sched.id == "" || sched.id == rec.Schedule:
		return true
	case rec.Schedule == "": // a new job, or a record of an older release: decideScheduled compares Next instead
		rec.changed = rec.changed || sched.justStarted
	case sched.justStarted:
		rec.Inherited, rec.changed = time.Time{}, true
		if next, err := rec.nextDue(sched); err != nil || !next.Equal(rec.Next) {
			rec.Since = now
		}
	default:
		newest, followed := sched.compareFollowers(rec.Schedule)
		if !newest {
			return false
		}
		rec.takeOverSchedule(now, sched, followed)
	}
	rec.Schedule = sched.id
	return true
}

// takeOverSchedule changes the record from another schedule to sched. So that no run is lost, the job still runs at the
// other schedule's next time if that comes first. The exception is a future time of a schedule that is still followed:
// its processes only stood in for this one, and their run would be an additional one.
func (rec *jobRecord) takeOverSchedule(now time.Time, sched scheduleState, followed bool) {
	// The process may have woken up for a time of its own schedule, which has then just passed.
	rec.Since, rec.Inherited, rec.changed = latestTime(rec.Since, now.Add(-standbyInterval)), time.Time{}, true
	keepNext := !rec.Next.IsZero() && !(followed && rec.Next.After(now))
	if next, err := rec.nextDue(sched); keepNext && (err != nil || rec.Next.Before(next)) {
		rec.Inherited = rec.Next
	} else {
		rec.Next = next
	}
}

// decideStandby is decideScheduled for a process whose schedule is not in effect. It starts only a run that
// AskRun requests. It checks again just after the next time, so that it is a candidate while the job runs.
func (rec *jobRecord) decideStandby(now time.Time, sched scheduleState, lastBegan time.Time) (run Run, due bool) {
	if rec.Next.After(now) && sched.requestedAfter != nil && sched.requestedAfter.Equal(lastBegan) {
		return rec.manualRun(now), true
	}
	if rec.Next.After(now) {
		return Run{wait: min(rec.Next.Sub(now)+time.Second, standbyInterval)}, false
	}
	return Run{wait: min(now.Sub(rec.Next)+time.Second, standbyInterval)}, false
}

// decideScheduled decides whether the job is due at now, and records missed times. Only
// sched.compareFollowers does I/O.
func (rec *jobRecord) decideScheduled(now time.Time, sched scheduleState) (run Run, due bool, err error) {
	if rec.Since.IsZero() {
		rec.Since, rec.changed = now, true
	}
	own := rec.selectSchedule(now, sched)
	missedBefore := now.Add(-sched.maxLate)
	lastEnded := time.Time{}
	var lastBegan time.Time
	if last := rec.lastRun(); last != nil {
		lastEnded, lastBegan = last.Ended, last.Began
		if rec.Resumable() {
			seen := latestTime(last.Due, last.Began, last.Interrupted)
			if next := sched.Next(seen.UTC()); !seen.Before(missedBefore) || next.IsZero() || next.After(now) {
				run = last.resumeAt(now)
				if own {
					rec.Next = sched.Next(latestTime(rec.Since, run.coversUntil()).UTC())
				}
				return run, true, nil
			}
			last.Ended, last.Failure, rec.changed, rec.reportLast = now, "its process stopped, and no host resumed the run in time", true, true
		}
	}
	if !own {
		run, due = rec.decideStandby(now, sched, lastBegan)
		return run, due, nil
	}
	next, err := rec.nextDue(sched)
	if last := rec.lastRun(); err == nil && last != nil && last.Canceled && !next.After(last.Ended) {
		next, err = rec.skipTimesUntil(last.Ended, sched)
	}
	if sched.justStarted && err == nil && !next.Equal(rec.Next) {
		if rec.Next.After(lastBegan) { // the schedule was changed; a run of RunNow can leave an older Next behind
			rec.Since = now
			next, err = rec.nextDue(sched)
		}
		rec.Next, rec.changed = next, true
	}
	if err != nil {
		return run, false, err
	}
	if missed := next; next.Before(missedBefore) && lastEnded.Before(missedBefore) {
		if next = sched.Next(missedBefore.UTC()); next.IsZero() || next.After(now) {
			rec.Runs = append(rec.Runs, Run{Due: missed, Began: now, Ended: now, Failure: "missed: no host was running in time"})
			rec.changed, rec.reportLast = true, true
			if next, err = rec.nextDue(sched); err != nil {
				return run, false, err
			}
			rec.Next = next
		}
	}
	if next.After(now) && sched.requestedAfter != nil && sched.requestedAfter.Equal(lastBegan) {
		rec.Next = sched.Next(now.UTC())
		return rec.manualRun(now), true, nil
	}
	if next.After(now) {
		return Run{wait: min(next.Sub(now), clockCheckInterval)}, false, nil
	}
	rec.Next = sched.Next(now.UTC())
	return Run{Began: now, Due: next, Attempt: 1}, true, nil
}

// skipTimesUntil leaves out all times of the schedule up to end, and returns the next one. It moves Since, so that
// processes of earlier releases leave them out too.
func (rec *jobRecord) skipTimesUntil(end time.Time, s Schedule) (next time.Time, err error) {
	rec.Since, rec.Inherited, rec.changed = end, time.Time{}, true
	rec.Next, err = rec.nextDue(s)
	return rec.Next, err
}

// coversUntil returns the time up to which r counts for all times of the schedule. That is when its first attempt began: a
// resumed run skips the finished steps, so it cannot count for a time that has passed since. A manual run counts from
// its own start, because it may continue a job that failed days ago.
func (r Run) coversUntil() time.Time {
	if r.Manual {
		return latestTime(r.Due, r.Began)
	}
	return latestTime(r.Due, r.First())
}

// nextDue returns the first time of the schedule that no run covers.
func (rec *jobRecord) nextDue(s Schedule) (time.Time, error) {
	var covered time.Time
	if last := rec.lastRun(); last != nil {
		covered = last.coversUntil()
	}
	if rec.Inherited.After(covered) {
		return rec.Inherited, nil
	}
	after := latestTime(rec.Since, covered)
	next := s.Next(after.UTC())
	switch {
	case next.IsZero():
		return next, ErrNoTime
	case !next.After(after):
		return next, fmt.Errorf("%w: Next(%v) is %v", ErrConfig, after, next)
	}
	return next, nil
}

func latestTime(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
