package balance

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// callRepeatedly implements Config.Restart: it calls the function until call is canceled, and
// returns the error of an attempt that was running then.
func (r *taskRunner) callRepeatedly(call *taskCall) error {
	ctx, task := call.scope.Context(), call.task
	var failures *lease.FailureTracker // nil in a static group
	if m := task.group.member; m != nil {
		failures = m.host.Session.TrackTaskFailures(m.cfg.Group)
	}
	defer failures.Reset()

	var backoff pause.RestartBackoff
	for {
		began := time.Now()
		failures.Started()
		err := r.callUnderLease(call)
		if ctx.Err() != nil {
			return err
		}

		delay := pause.AddJitter(backoff.Next(time.Since(began)))
		switch {
		case err == nil:
			failures.Reset()
		case !errors.Is(err, fabric.ErrDraining): // otherwise the node is about to end Run
			failures.Failed(fmt.Errorf("%v: %w", task, err))
			r.failureLog.add(ctx, task, err, delay)
		}
		pause.For(ctx, delay)
	}
}

// A member logs at most maxFailureLines failures in each failureLogInterval, and then a summary.
const (
	maxFailureLines    = 5
	failureLogInterval = 10 * time.Second
)

// A failureLog logs the calls that fail and are restarted. It is throttled, because all calls fail
// at once if they depend on one database.
type failureLog struct {
	mu       sync.Mutex  // guards the fields below
	interval *time.Timer // calls flush; nil while count is 0
	count    int         // of the failures in this interval
	lastTask *Task
	lastErr  error
}

func (l *failureLog) add(ctx context.Context, task *Task, err error, delay time.Duration) {
	l.mu.Lock()
	if l.count == 0 {
		l.interval = time.AfterFunc(failureLogInterval, l.flush)
	}
	l.count++
	l.lastTask = task
	l.lastErr = err
	throttled := l.count > maxFailureLines
	l.mu.Unlock()

	if cfg := &task.group.cfg; !throttled {
		cfg.Logger.ErrorContext(ctx, "a call has failed, and will be restarted",
			"group", cfg.Group, "task", task.String(), "err", err, "after", delay.Round(time.Millisecond))
	}
}

// flush ends the interval, and logs how many failures it has omitted.
func (l *failureLog) flush() {
	l.mu.Lock()
	omitted := l.count - maxFailureLines
	task := l.lastTask
	err := l.lastErr
	if l.interval != nil {
		l.interval.Stop()
	}
	l.interval = nil
	l.count = 0
	l.mu.Unlock()

	if omitted > 0 {
		cfg := &task.group.cfg
		cfg.Logger.Error("more calls have failed; this was the last",
			"group", cfg.Group, "failures", omitted, "task", task.String(), "err", err)
	}
}
