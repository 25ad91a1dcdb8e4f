package election

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/period"
	"github.com/natsfabric/natsfabric/internal/coordination/record/actionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// ResetJob makes a job of [Election.EachPeriod] continue with the period that contains from. An
// earlier time than [Job.Covered] runs all periods since then, even finished ones. A later time
// leaves out the waiting periods before it permanently. An unfinished period loses its finished
// steps. A pause stays in effect, and the fabric's history shows the reset.
//
// The periods follow the present schedule. So those from before a change of the schedule run with
// other bounds than the first time, and an idempotency key that is made of the bounds is new.
//
// The error wraps [ErrTaken] if the job is running, so pause a busy job first. It wraps
// [ErrNoElection] if no host has stored the job yet, and [ErrConfig] if the job does not use
// EachPeriod, or from is before 1970 or in the future. The node needs [fabric.RoleCandidate] with
// the permissions for this election, and may be passive.
func (e *Election) ResetJob(ctx context.Context, from time.Time) (err error) {
	defer e.host.Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

	switch {
	case from.Unix() <= 0: // such a time was not set
		return e.publicError(fmt.Errorf("%w: a reset needs the time at which the job continues, and got %s", ErrConfig, from.Format(time.RFC3339)))
	case e.host.Session.OwnOnly():
		return e.publicError(fabric.ErrNotCandidate)
	}
	if err := e.storeReset(ctx, from.UTC()); err != nil {
		return err
	}

	e.wakeHosts()
	e.recordAction(ctx, actionrecord.ResetJob, from.UTC().Format(time.RFC3339))
	return nil
}

// storeReset writes the reset by compare-and-set, at a moment at which the job has no leader. A
// leader may have read the record already, and would store its next run over the reset.
func (e *Election) storeReset(ctx context.Context, from time.Time) error {
	var sent []Run // the entries of the writes whose outcome is unknown
	wasSent := func(r Run) bool { return slices.ContainsFunc(sent, r.isSameRun) }

	for attempt := 0; ; attempt++ {
		job, err := e.observeJob(ctx)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(job.Runs, wasSent) {
			return nil
		}
		if err := job.checkReset(from); err != nil {
			return e.publicError(err)
		}

		if job.leader.PID == "" {
			job.restartAt(job.now, earliestTime(from, job.now), e.callerName())
			job.trimRuns()
			sent = append(sent, job.lastAttempt())
			if err := e.storeUnclaimed(ctx, job); !kv.IsRetryable(err) {
				return e.publicError(err)
			}
		}
		if err := pause.Backoff(ctx, attempt); err != nil {
			return e.publicError(err)
		}
	}
}

// checkReset returns why the job cannot be reset to from, or nil.
func (job *observedJob) checkReset(from time.Time) error {
	switch {
	case job.Since.IsZero() && len(job.Runs) == 0:
		return fmt.Errorf("%w: it has no job to reset, so start a host first", ErrNoElection)
	case !job.coversEveryPeriod():
		return fmt.Errorf("%w: only a job of EachPeriod can be reset", ErrConfig)
	case from.Sub(job.now) > maxClockDifference:
		return fmt.Errorf("%w: a reset needs a time that has passed, but %s is after the server's %s",
			ErrConfig, from.Format(time.RFC3339), job.now.UTC().Format(time.RFC3339))
	case job.runState() == RunInProgress:
		return fmt.Errorf("%w: pause the job, and wait for the end of its run", ErrTaken)
	}
	return nil
}

// restartAt makes the job continue at from, and leaves rec.Next to a host: see completeReset. It
// appends an entry to the runs, because the progress is derived from the last one. by names the
// process.
func (rec *jobRecord) restartAt(now, from time.Time, by string) {
	covered := rec.Covered()
	if rec.State(noRunner, now).Unfinished() {
		rec.lastRun().endAsCanceled(now)
	}

	// The format stores a reset as a canceled manual run without an attempt: see isReset.
	began := rec.distinctStart(now)
	entry := Run{
		Began: began, Ended: began, By: by, Command: rec.lastAttempt().Command, Manual: true, Canceled: true,
		Failure: "reset to " + from.UTC().Format(time.RFC3339),
	}
	// After a change of the schedule, the period that contains from may be finished in part. A
	// reset that moves forward must not repeat that part, and Covered counts the entry's Due.
	if !from.Before(covered) {
		entry.Due = covered
	}

	rec.Runs = append(rec.Runs, entry)
	rec.Since = from
	rec.Next = time.Time{}
	rec.FirstPeriod = time.Time{}
	rec.changed = true
}

// completeReset moves rec.Since from the time of a reset to the start of its period, which only a
// process with the schedule knows.
func (rec *jobRecord) completeReset(s Schedule) {
	if rec.isResetPending() {
		rec.Since = latestTime(period.Start(s, rec.Since), rec.lastReset().Due)
	}
}

// isResetPending reports whether the job was reset, and no host has completed that.
func (rec *jobRecord) isResetPending() bool {
	return rec.Next.IsZero() && !rec.lastReset().Began.IsZero()
}

// lastReset returns the entry of the last reset if no period has run since, or else the zero Run.
// In a stored record, manual runs without a period may follow that entry.
func (rec *jobRecord) lastReset() Run {
	for _, r := range slices.Backward(rec.Runs) {
		if r.isReset() {
			return r
		}
		if !r.Manual || !r.From.IsZero() {
			break
		}
	}
	return Run{}
}

// isReset reports whether r is no attempt, but the entry of a reset.
func (r Run) isReset() bool { return r.Manual && r.Canceled && r.Attempt == 0 }

// dropPeriodsCommand returns the command that leaves out the job's waiting periods.
func (e *Election) dropPeriodsCommand() string {
	return advice.For(e.node.Cluster(), e.node.Env()).Command("job reset %s --from now", e.cfg.Name)
}

func earliestTime(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }
