package work

import (
	"context"
	"slices"
	"time"
)

// A leaveDelay is a reason for a node to keep its PID and its subscriptions a little longer.
type leaveDelay struct {
	until time.Time
	done  <-chan struct{} // may be nil
}

// DelayLeave makes the node's Leave wait for at most limit from now, or until done, which may be
// nil, is closed. That wait is the last step before the PID is released, so it delays no work. It
// ends at the deadline of [Tracker.LimitLinger].
func (t *Tracker) DelayLeave(limit time.Duration, done <-chan struct{}) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.leaveDelays = slices.DeleteFunc(t.leaveDelays, func(d leaveDelay) bool { return d.until.Before(now) })
	t.leaveDelays = append(t.leaveDelays, leaveDelay{until: now.Add(limit), done: done})
}

// AwaitLeaveDelays waits for what [Tracker.DelayLeave] has registered. It reports whether the end
// of ctx has interrupted that wait.
func (t *Tracker) AwaitLeaveDelays(ctx context.Context) (interrupted bool) {
	t.mu.Lock()
	delays := slices.Clone(t.leaveDelays)
	t.mu.Unlock()

	for _, d := range delays {
		select {
		case <-time.After(time.Until(d.until)):
		case <-d.done:
		case <-t.overdue:
		case <-ctx.Done():
			return true
		}
	}
	return false
}
