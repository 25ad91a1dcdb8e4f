package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// Once runs a job once per period, on one of the processes that call it. It is for processes that the same
// crontab starts on several hosts. For a program that keeps running or may start at any hour, use
// [Election.Each].
//
// Once waits until this node leads or another process has run the job. It calls f if no run was due within
// the last period, or if the last run was interrupted. It returns the run of the period, whichever process
// did it, and f's error if this process did.
//
// The period counts from the call that started the run, on the server's clock. Set it to half the time
// between calls, so that a late host skips the job and the next run is still allowed. If it is the whole
// time between calls, two rules keep the next run from being skipped:
//
//   - A call may be early by a twentieth of the period, up to 30 s.
//   - If the job of 03:00 was once called at 09:00, a period above 12 hours still counts from 03:00.
//
// If f returns nil, the job counts as done, even if its context was canceled. If f fails before its context
// is canceled, the job is not retried either, unless the error wraps [ErrNotBegun]. When its context is
// canceled, f must stop, and return an error if its work is unfinished. Another process then resumes the
// job: see [Step].
//
// If NATS is unavailable when f returns, Once retries storing the result for up to an hour. Even if ctx is
// done, it retries for one lease, and at least 15 s.
//
// If another process runs the job for longer than the period, or NATS is unavailable for that long, the
// error wraps [ErrPeriodOver], and the job is left to later calls. If the server's clock is set back by
// more than a day, a run that seems to have started in the future counts as started now.
func (e *Election) Once(ctx context.Context, period time.Duration, f func(context.Context, *Term) error) (Run, error) {
	return e.OnceAt(ctx, time.Now(), period, f)
}

// OnceAt is [Election.Once] for a call that was due at an earlier time on this host's clock, for example
// because the program had to wait for NATS. The period counts from due, so that a late run does not
// suppress the next one.
func (e *Election) OnceAt(ctx context.Context, due time.Time, period time.Duration, f func(context.Context, *Term) error) (Run, error) {
	wait, end := context.WithCancelCause(ctx)
	defer end(nil)
	stop := e.startPeriodTimeout(wait, period, due, end)
	defer func() { stop() }()
	var run Run
	var mine *Run    // this process's run, once its result is stored
	var result error // what f returned in that run
	policy := e.jobLeasePolicy(func() time.Duration {
		last, done := e.peekDone(wait, due, period)
		if !done {
			return 0
		}
		run = last
		end(errNothingDue)
		return clockCheckInterval
	})
	err := e.leadWithPolicy(wait, policy, func(ctx context.Context, t *Term) (err error) {
		stop()
		defer func() { stop = e.startPeriodTimeout(wait, period, time.Now(), end) }() // if the term is lost, Once waits again
		var begun bool
		if run, begun, err = t.beginRun(ctx, runRequest{function: funcName(f), decide: periodicDueFunc(due, period), calledAt: due}); err != nil || !begun {
			return err
		}
		failed := f(ctx, t)
		if run, err = t.finishRun(ctx, failed); err == nil {
			mine, result = new(run), failed
		}
		if err == errInterrupted {
			return failed
		}
		return errors.Join(failed, err)
	})
	switch {
	case mine != nil && run.isSameRun(*mine):
		return run, result // err lacks the result if the term ended before f returned
	case errors.Is(err, errNothingDue):
		return run, nil
	}
	return run, err
}

// peekDone reads the job record without leading, and reports whether the call has nothing to run and
// nothing to write. The read may be stale, which is safe because a finished run stays finished.
func (e *Election) peekDone(ctx context.Context, called time.Time, period time.Duration) (Run, bool) {
	ctx, cancel := context.WithTimeout(ctx, minResultTimeout)
	defer cancel()
	rec, now, err := e.peekJobRecord(ctx)
	if err != nil || rec.lastRun() == nil {
		return Run{}, false
	}
	run, due, err := periodicDueFunc(called, period)(&rec, now)
	if due {
		run = *rec.lastRun()
	}
	info := e.describeCaller(runRequest{calledAt: called}, now)
	return run, !due && err == nil && !rec.changed && !rec.isNewCaller(info) && !rec.isNameClash(info, now)
}

// maxPassiveWait is how long Done waits for a run to finish. A real candidate takes over from a crashed
// leader sooner, so only short jobs are awaited passively. Only those can be frequent enough to fill the
// history.
const maxPassiveWait = 5 * time.Minute

// Done reports whether [Election.OnceAt] would have nothing to do, and if so returns the run of the period.
// It is low-level: it works on a passive node, so a program can skip joining, which would add two records
// to the history.
//
// Because all hosts call at the same time, Done waits up to a second for the host that ran the job last to
// start it. It then waits for that run to finish while the host renews its lease, for at most the period or
// five minutes.
func (e *Election) Done(ctx context.Context, due time.Time, period time.Duration) (Run, bool) {
	for began, startDeadline := time.Now(), time.Now().Add(min(time.Second, period/4)); ; {
		last, done := e.peekDone(ctx, due, period)
		if done || last.By == "" || last.By == e.callerName() {
			return last, done
		}
		if time.Now().After(startDeadline) {
			if pid, _ := e.liveLeader(ctx); pid == "" || time.Since(due) >= min(period, maxPassiveWait) {
				return e.peekDone(ctx, due, period) // the run may have ended just now
			}
		}
		if pause.For(ctx, 50*time.Millisecond+min(time.Since(began)/10, 2*time.Second)) != nil {
			return last, false
		}
	}
}

// startPeriodTimeout calls end when the period is over, unless stop is called first. It keeps waiting while
// the leader seems to have crashed, because otherwise no call with a short period would outlast that
// leader's lease.
func (e *Election) startPeriodTimeout(ctx context.Context, period time.Duration, since time.Time, end context.CancelCauseFunc) (stop func()) {
	if period <= 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for wait := period - time.Since(since); pause.For(ctx, max(wait, time.Second)) == nil; wait = 0 {
			pid, err := e.liveLeader(ctx)
			switch {
			case ctx.Err() != nil:
			case err != nil:
				end(fmt.Errorf("%w after %v: %w", ErrPeriodOver, period, err))
			case pid != "":
				end(fmt.Errorf("%w after %v: %s is still running the job", ErrPeriodOver, period, pid))
			}
		}
	}()
	return func() { cancel(); <-done }
}

// liveLeader returns the PID of the leader if it has renewed its lease on time, and otherwise "".
func (e *Election) liveLeader(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, minResultTimeout)
	defer cancel()
	s := e.host.Session
	h, err := s.Holder(ctx, e.key)
	if err != nil || h.PID == "" || h.PID == s.PID() && e.claim.Phase() != lease.PhaseHeld {
		return "", err
	}
	entry, err := s.Bucket().Get(ctx, lease.KeySession(h.PID))
	if err != nil {
		return "", err
	}
	now, err := s.Bucket().Clock(ctx)
	if r, bad := lease.ParseSession(entry); err != nil || bad != nil || r.Inc != h.Inc || now.Sub(entry.Stored) > r.Lease()/2 {
		return "", err
	}
	return h.PID, nil
}

// Begin starts a run if the job is due in this period. It is low-level: [Election.Once] calls it, and
// handles interruptions and outages.
//
// If due is true, the run is stored, and this leader must do the job and then pass run to [Term.End].
// Otherwise run is the one that has been done. The error wraps [ErrGivenUp] if the job was abandoned,
// [ErrNameTaken] if a different job has the name, and [ErrFenced] if another process leads.
func (t *Term) Begin(ctx context.Context, period time.Duration) (run Run, due bool, err error) {
	called := time.Now()
	return t.beginRun(ctx, runRequest{decide: periodicDueFunc(called, period), calledAt: called})
}
