package mail

import (
	"context"
	"time"
)

// A message that a crashed process had may have caused the crash. So it runs alone, and another
// crash costs only that message an attempt.
//
// But a handler may take any time, or collect several messages before it calls Done. So all these
// waits share a budget, of which each may use half: a few slow messages leave time to isolate the
// others, and many cannot stop the mailbox. Beyond its share, a wait lasts only until the program
// asks for another message. Before that, the next one would just lie in the inbox during a crash.
//
// A message that outlasts its share runs beside the next one, and a crash costs both an attempt. In
// a last attempt, that would make dead letters of both. So a last attempt has a much longer wait of
// its own. After one timeout the process makes no such wait again, because a program that collects
// messages would get only one in each.

const (
	// soloBudgetAckWaits is the budget, in multiples of AckWait.
	soloBudgetAckWaits = 2
	// lastAttemptTimeout limits how long a last attempt runs alone.
	lastAttemptTimeout = 10 * time.Minute
	// maxDemandPollInterval limits the backoff between two calls of Options.WantsMore.
	maxDemandPollInterval = 250 * time.Millisecond
)

// awaitSolo gives m, which was delivered last, time to run alone, until isOver returns true. It
// returns early if ctx ends. The caller holds r.mu, which awaitSolo releases while it waits.
func (r *Receiver) awaitSolo(ctx context.Context, m *Received, isOver func() bool) {
	var over bool
	// A single crash is no reason for the long wait: with two attempts, any kill puts all fetched
	// messages on their last one.
	isLastAttempt := m.state == held && r.retryPolicy().isLast(m.countedAttempts())
	if isLastAttempt && m.rec.crashedAgain && !r.lastAttemptTimedOut {
		r.lastAttemptWarning.Do(func() {
			r.Logger.Warn("durable messages on their last attempt run one at a time, to find the one that crashes the process",
				"pid", r.PID, "timeout", lastAttemptTimeout)
		})
		over = r.awaitFor(ctx, lastAttemptTimeout, func() bool { return m.state != held })
		r.lastAttemptTimedOut = !over
	} else {
		share := max(soloBudgetAckWaits*r.ackWait-r.soloWaited, 0) / 2
		began := time.Now()
		over = r.awaitFor(ctx, share, isOver)
		r.soloWaited += min(time.Since(began), share)
	}

	for interval := time.Millisecond; !over && ctx.Err() == nil; interval = min(2*interval, maxDemandPollInterval) {
		r.mu.Unlock()
		wantsMore := r.WantsMore()
		r.mu.Lock()
		over = wantsMore || r.awaitFor(ctx, interval, isOver)
	}
}

// awaitFor is awaitWithin with a timeout.
func (r *Receiver) awaitFor(ctx context.Context, timeout time.Duration, ok func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.awaitWithin(ctx, ok)
}
