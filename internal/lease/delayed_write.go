package lease

import (
	"context"
	"errors"
	"time"
)

// After a write without a reply, the next one waits for a rewrite of its guard: of a term's claim
// here, and of an index's fence in package balance. If that delay makes it reach its deadline, it
// leaves the same work to the next, and calls whose deadline is otherwise enough all fail. So once
// a delayed write has timed out, the next delayed ones are withheld unless they have time to spare.
// The first is always sent, because its delay may have been a stall that is over.

// minTimeLeftFactor is how many times its delay a write must have left. The delay is roughly the
// time of one write. But concurrent writers all wait for the same rewrite, and then for each other,
// so the last of them needs that time once for each. 8 is a margin for about as many writers, not a
// measurement. A higher factor would withhold more writes that had enough time.
const minTimeLeftFactor = 8

// TimeNeededAfterRewrite returns how much time a write must have left to be sent, after a rewrite
// has delayed it by delay. timedOutAfter is how long the previous delayed write had in all before
// it reached its deadline, or 0 if it did not. A call with more than that left is always sent, even
// if a stall has made its delay long.
func TimeNeededAfterRewrite(delay, timedOutAfter time.Duration) time.Duration {
	return min(minTimeLeftFactor*delay, timedOutAfter)
}

// isTooLate reports whether to withhold the write of a call that began at the given time.
func (w *fencedWriter) isTooLate(ctx context.Context, began time.Time) bool {
	deadline, ok := ctx.Deadline()
	if !ok || w.timedOutAfter == 0 || !w.rewrittenAt.After(began) {
		return false
	}
	return time.Until(deadline) < TimeNeededAfterRewrite(time.Since(began), w.timedOutAfter)
}

// noteUnknownWrite records that the write of a call that began at the given time has got no reply.
func (w *fencedWriter) noteUnknownWrite(ctx context.Context, began time.Time) {
	w.outcomeUnknown = true
	w.timedOutAfter = 0
	if w.rewrittenAt.After(began) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		w.timedOutAfter = time.Since(began)
	}
}
