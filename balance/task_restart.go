package balance

import (
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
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
			// The log is throttled, because all calls fail at once if they depend on one database.
			cfg := &task.group.cfg
			r.faultThrottle.Logger(cfg.Logger).ErrorContext(ctx, "a call has failed, and will be restarted",
				"group", cfg.Group, "task", task.String(), "err", err, "after", delay.Round(time.Millisecond))
		}
		pause.For(ctx, delay)
	}
}
