package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// Once does a job once in every period. If several processes call it, one of them does the job. Once
// is for processes that begin at the same time on several hosts, from the same crontab. It waits until
// this node leads, or until another process has done the job. It calls f if the job was not due within the last
// period, or if the process of the last run ended in the middle. It returns the run of that period, whichever
// process did it, and f's error if this process did it.
//
// For a program that keeps running, or that may start at any hour, use [Election.Each] instead.
//
// The period counts from the call that began the job, by the server's clock. Take half the time between two calls, so
// that a late host does not repeat the job. If you take the whole time, two rules keep the next run from being skipped:
//
//   - A call counts as in time if it is early by a twentieth of the period, up to 30 s.
//   - If the job of 03:00 was once called at 09:00, a period above 12 hours still counts from 03:00.
//
// If the server's clock is set back by more than a day, a run that seems to have begun in the future counts as begun now. If
// another process does the job for longer than the period, or the server is away for so long, the error wraps
// [ErrPeriodOver], and the job is left to later calls.
//
// A job whose f returns nil is done, even if its context has ended meanwhile. A job that returns an error before its
// context ends counts as done, too, and is not repeated, unless the error wraps [ErrNotBegun]. f must stop when its
// context ends, and return an error if it has not done its work: then another process goes on with the job. See
// [Election.Lead] and [Step]. If the server is away when f returns, Once tries for up to an hour to store that
// the job is done. Even if ctx ends, it tries for one lease, and at least for 15 s.
func (e *Election) Once(ctx context.Context, period time.Duration, f func(context.Context, *Term) error) (Run, error) {
	return e.OnceAt(ctx, time.Now(), period, f)
}

// OnceAt is [Election.Once] for a call that was due at an earlier time, on this host's clock. It is for a program that
// had to wait for its server: the period counts from due, so that a late run does not cost the next one.
func (e *Election) OnceAt(ctx context.Context, due time.Time, period time.Duration, f func(context.Context, *Term) error) (Run, error) {
	wait, end := context.WithCancelCause(ctx)
	defer end(nil)
	stop := e.startPeriodTimeout(wait, period, due, end)
	defer func() { stop() }()
	var run Run
	var mine *Run    // the run in which f has returned, if that is stored
	var result error // of f in that run
	policy := e.jobPolicy(func() time.Duration {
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
		return run, result // Lead has discarded it if the term has ended meanwhile
	case errors.Is(err, errNothingDue):
		return run, nil
	}
	return run, err
}

// peekDone reads the last run, and reports whether it settles a call, and no leader has to write anything. This node need not
// lead. So what done reads may be old, but a run that has ended stays ended.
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

// maxPassiveWait is how long Done waits for the end of a run. Other candidates take over sooner from a leader that has died, so
// only short jobs are awaited like this. Only they can be frequent enough to fill the history.
const maxPassiveWait = 5 * time.Minute

// Done reports whether [Election.OnceAt] would have nothing to do, and returns the run of the period then. It works on a
// passive node, which writes nothing: so a program that only looks costs the history nothing. Hosts call at the same time,
// so Done waits for another one: up to a second for the host that did the job last to begin it. Then it waits for the end
// while that host renews its lease, for at most the period or five minutes.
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

// startPeriodTimeout ends the wait of a call when its period is over, until stop is called. The call waits on while the leader
// seems to be dead: otherwise no call with a short period would ever outlive that leader's lease.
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
				end(fmt.Errorf("%w after %v: %s is still doing the job", ErrPeriodOver, period, pid))
			}
		}
	}()
	return func() { cancel(); <-done }
}

// liveLeader returns the PID of another process that leads and has renewed its lease in time, or "".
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

// Begin is for a job that is to be done once in every period, as [Election.Once] does it. If due is
// true, this leader must do the job now. Begin has stored that, and the caller passes run to
// [Term.End] afterwards. If due is false, run is the one that has been done. The error wraps
// [ErrGivenUp] if the job has been begun too often, [ErrNameTaken] if another job has the name, and
// [ErrFenced] if another leads.
func (t *Term) Begin(ctx context.Context, period time.Duration) (run Run, due bool, err error) {
	called := time.Now()
	return t.beginRun(ctx, runRequest{decide: periodicDueFunc(called, period), calledAt: called})
}
