package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// askFor is how long AskRun waits for a process to begin the job, and askEvery how often it asks meanwhile.
	askFor, askEvery = 10 * time.Second, 250 * time.Millisecond
)

// RunNow does the job in this process, whether it is due or not. It is for a person who has mended what made the job
// fail. If the last run did not succeed, this one continues it: see [Step]. The run does not move the next one,
// unless the schedule counts from the last run.
//
// RunNow waits while another process leads. If the term is lost, it does not begin again. f ends as in [Election.Once].
func (e *Election) RunNow(ctx context.Context, f func(context.Context, *Term) error) (run Run, err error) {
	once, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var result error
	led := false
	err = e.leadBy(once, e.jobPolicy(nil), func(ctx context.Context, t *Term) error {
		led = true
		defer stop(errIdle)
		decide := func(d *diary, now time.Time) (Run, bool, error) { return d.manual(now), true, nil }
		if run, _, result = t.begin(ctx, call{function: nameOf(f), decide: decide, visitor: true}); result != nil {
			return nil
		}
		failed := f(ctx, t)
		if run, result = t.finish(ctx, failed); result == nil || result == errBrokenOff {
			result = failed
		} else {
			result = errors.Join(failed, result)
		}
		return nil
	})
	if led {
		return run, result
	}
	return run, err
}

// manual returns the run that a person has asked for.
func (d *diary) manual(now time.Time) Run {
	run := Run{Began: now, Attempt: 1, Manual: true}
	if last := d.last(); last != nil {
		run.Due = last.dueAt()
		if last.Attempt > 0 && (last.Ended.IsZero() || last.Failure != "") {
			run.Continues = last.First()
		}
	}
	return run
}

// AskRun is [Election.RunNow] in one of the other processes that follow the job's schedule with [Election.Each]. It
// returns the run when it has ended, was interrupted, or has had no process for [JobLease]. The error wraps [ErrTaken] if the job is running already, and
// [ErrNoCandidate] if no process begins it within 10 s. AskRun works on a passive node as well.
func (e *Election) AskRun(ctx context.Context) (Run, error) {
	if e.host.Session.OwnOnly() { // its permissions do not reach the candidates
		return Run{}, e.explain(fabric.ErrNotCandidate)
	}
	before, err := e.lastRun(ctx)
	if err != nil {
		return Run{}, err
	}
	if pid, err := e.livingLeader(ctx); err == nil && pid != "" && pid == string(before.PID) && before.Ended.IsZero() {
		return before, e.explain(ErrTaken)
	}
	// The signal names the last run, so only one of the processes follows it.
	signal := []byte(before.Began.Format(time.RFC3339Nano))
	stored := false
	for began, led := time.Now(), time.Now(); ; {
		run, err := e.lastRun(ctx)
		denied := e.host.SignalDenied(askKind(e.cfg.Name))
		switch {
		case err != nil && time.Since(began) < askFor:
			return Run{}, err
		case err != nil: // the job may take hours, and the server may be away for a while
		case !run.same(before) && (!run.Ended.IsZero() || !run.Interrupted.IsZero() || run.Failure != ""):
			return run, nil
		case !run.same(before):
			if pid, err := e.livingLeader(ctx); err != nil || pid != "" {
				led = time.Now()
			} else if time.Since(led) > JobLease+askFor { // its process has died, and no other goes on
				return run, nil
			}
		case denied != nil:
			return Run{}, e.explain(denied)
		case time.Since(began) > askFor:
			return Run{}, fmt.Errorf("election %s: %w: no process follows the schedule", e.cfg.Name, ErrNoCandidate)
		default:
			if !stored {
				err := e.host.Session.StoreRunRequest(ctx, e.cfg.Name, signal)
				if errors.Is(err, fabric.ErrPermission) {
					return Run{}, e.explain(err)
				}
				stored = err == nil // after any other error, the next round retries
			}
			if err := e.host.Signals.Signal(askKind(e.cfg.Name), signal); err != nil {
				return Run{}, e.explain(err)
			}
		}
		if err := pause.For(ctx, askEvery); err != nil {
			return run, err
		}
	}
}

// lastRun reads the last run, or the zero Run.
func (e *Election) lastRun(ctx context.Context) (Run, error) {
	runs, err := e.Runs(ctx)
	if len(runs) == 0 {
		return Run{}, err
	}
	return runs[len(runs)-1], nil
}

// askKind returns the kind of the signal by which AskRun asks for the job name.
func askKind(name string) string { return "job-" + name }
