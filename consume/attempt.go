package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// attemptMessage makes one attempt at the message of a job. ctx is for the handler, and cancel ends it.
func (c *Consumer) attemptMessage(ctx context.Context, cancel context.CancelCauseFunc, item workItem) workResult {
	if item.straggler != nil {
		if res, ok := c.pollStraggler(item); ok {
			return res
		}
	}
	m := item.msg
	if m == nil {
		var err error
		if m, err = c.fetchMessage(item); err != nil {
			c.warn("message not read: trying again", err, "seq", item.seq)
			return workResult{backoff: reloadDelay}
		} else if m == nil {
			return workResult{disposition: finished}
		}
	}
	plan := c.prepareAttempt(item, m, cancel)
	switch {
	case plan.wait:
		return workResult{backoff: 1 + rand.N(pollInterval)} // messages that wait for their turn must not all ask at once
	case plan.skip != nil:
		return c.skipMessage(m, plan.skip)
	}
	err := c.callHandler(ctx, item, m, plan)
	switch {
	case errors.Is(err, errStraggler):
		return workResult{}
	case err == nil:
		return workResult{disposition: finished, msg: m}
	case errors.Is(context.Cause(ctx), ErrSkipped):
		return workResult{disposition: failed, failure: "its handler was stopped"}
	case ctx.Err() != nil || c.ctx.Err() != nil: // the handler was told to stop, so this is no failure
		return workResult{}
	case errors.Is(err, ErrCrashed) && !item.redelivery:
		return workResult{backoff: c.cfg.backoff(m.Attempt)}
	}
	return c.handleFailure(item, m, plan.failures+1, err)
}

// An attemptPlan says how a message is tried.
type attemptPlan struct {
	wait      bool  // not now
	skip      error // not at all, for this reason
	saveFirst bool  // the record must be stored before the handler begins
	solo      bool  // the message runs alone
	failures  int   // how often its handler has failed
}

// prepareAttempt decides how the message of a job is tried, and fills in its fields. If the handler is to be called, cancel ends its
// context from now on.
func (c *Consumer) prepareAttempt(item workItem, m *Message, cancel context.CancelCauseFunc) attemptPlan {
	q, p := item.queue, item.queue.partition
	c.mu.Lock()
	defer c.mu.Unlock()
	if q.takenAt.Sub(p.tokenCheckedAt) > tokenCheckInterval || item.msg == nil {
		if c.isLost(p) { // OnRevoke will be called
			return attemptPlan{wait: true}
		}
		p.tokenCheckedAt = q.takenAt
	}
	if p.lost || c.stragglerKeys[q.key] || c.ctx.Err() != nil {
		return attemptPlan{wait: true}
	}
	m.Attempt, m.Token, m.outputs = 1, p.token, nil
	if item.tooManyCrashes {
		return attemptPlan{skip: ErrCrashed}
	} else if item.redelivery {
		q.cancel = cancel
		return attemptPlan{}
	}
	q.msgTime = m.Time
	noted := p.lastSaved != nil && p.lastSaved.Busy                                                                               // otherwise another worker may be storing the first record
	if noted && p.handlerStarted && q.failures == 0 && len(p.suspects) == 0 && !c.admin.hasRequests() && item.seq > p.trackUpTo { // there is nothing to decide
		q.cancel, q.inflight.Seq, q.inflight.Running = cancel, item.seq, true
		return attemptPlan{}
	}
	plan, inflight := p.planAttempt(item.seq, q.failures, c.cfg.Attempts)
	m.Attempt = q.failures + inflight.Crashes + 1
	switch {
	case c.admin.skipRequested(m):
		plan.skip = ErrSkipped
		if q.failure != "" {
			plan.skip = fmt.Errorf("%w: %s", ErrSkipped, q.failure)
		}
	case c.cfg.Attempts > 0 && q.failures >= c.cfg.Attempts:
		plan.skip = errors.New(q.failure)
	}
	if plan.skip != nil {
		m.Attempt--
		return plan
	}
	if plan.solo && !c.solo.admit(q, inflight, c.solo.isFinalAttempt(m)) {
		return attemptPlan{wait: true}
	}
	plan.solo, inflight.BesideSlow = plan.solo && !q.besideSlow, inflight.BesideSlow || q.besideSlow
	if inflight.MaybeEarlier {
		p.trackBudget--
	} else if inflight.Crashes > 0 {
		inflight.Key = truncate(q.key, maxFailureBytes/2)
	}
	plan.saveFirst = plan.saveFirst || !noted
	q.cancel, q.inflight, p.handlerStarted = cancel, inflight, true
	return plan
}

// callHandler calls the handler, and returns its error.
func (c *Consumer) callHandler(ctx context.Context, item workItem, m *Message, plan attemptPlan) error {
	if plan.solo {
		defer c.solo.isolate(item.queue, m)()
	} else if plan.saveFirst {
		c.saveInflight(item.queue.partition, m.Attempt > plan.failures+1)
	}
	if plan.saveFirst {
		c.mu.Lock()
		item.queue.calledAt = time.Now()
		c.mu.Unlock()
	}
	err := ctx.Err()
	if err == nil {
		err = c.handler(ctx, m)
	}
	if err == nil {
		err = c.output.checkOutputs(m)
	}
	crashed := errors.Is(err, ErrCrashed)
	c.mu.Lock()
	lent := item.queue.stragglerDone != nil
	if crashed && item.queue.inflight.Running {
		item.queue.inflight.MaybeEarlier, item.queue.inflight.Key = false, truncate(m.Key, maxFailureBytes/2)
		item.queue.partition.addSuspect(item.queue.inflight)
	}
	suspected := item.queue.besideSlow || item.queue.inflight.MaybeEarlier
	item.queue.cancel, item.queue.inflight, item.queue.calledAt = nil, inflightMsg{}, time.Time{}
	c.mu.Unlock()
	if suspected { // the next message may crash, and the record must not blame this one
		c.saveInflight(item.queue.partition, false)
	}
	if lent {
		c.storeStragglerResult(item.queue.straggler, m, err == nil)
		return errStraggler
	}
	return err
}

// handleFailure decides what becomes of a message whose handler has failed for the nth time.
func (c *Consumer) handleFailure(item workItem, m *Message, n int, err error) workResult {
	c.mu.Lock()
	c.stats.Failures++
	c.mu.Unlock()
	res := workResult{disposition: failed, backoff: c.cfg.backoff(n)}
	res.failure = truncate(cmp.Or(err.Error(), "error"), maxFailureBytes) // the program's Error method runs without the lock
	if item.redelivery || c.cfg.Attempts > 0 && n >= c.cfg.Attempts {
		if skipped := c.skipMessage(m, err); skipped.disposition == finished {
			return skipped
		}
		return res
	}
	c.cfg.Logger.Warn("message not handled: trying again", "stream", c.cfg.Stream, "seq", m.Sequence, "key", m.Key, "attempt", m.Attempt, "after", res.backoff, "err", truncateError(err))
	return res
}

// skipMessage gives a message up. If its dead letter cannot be stored, the message is postponed.
func (c *Consumer) skipMessage(m *Message, why error) workResult {
	failure := truncate(why.Error(), maxFailureBytes)
	if err := c.storeDeadLetter(m, failure); err != nil {
		c.warn("message not skipped: its dead letter was not stored", err, "seq", m.Sequence, "dead_letter", c.cfg.DeadLetter)
		return workResult{backoff: maxIOBackoff}
	}
	c.cfg.Logger.Error("message skipped", "stream", c.cfg.Stream, "seq", m.Sequence, "key", m.Key, "attempts", m.Attempt, "err", truncateError(why))
	if c.cfg.OnSkip != nil {
		c.cfg.OnSkip(m, why)
	}
	m.outputs = nil
	return workResult{disposition: finished, msg: m, skip: &Skip{m.Sequence, m.Subject, failure, m.Attempt, time.Now().UTC()}}
}

// maxLoggedError limits the text of a handler's error in the log, in bytes.
const maxLoggedError = 4 << 10

// truncateError returns a handler's error, shortened if its text is very long.
func truncateError(err error) error {
	if text := err.Error(); len(text) > maxLoggedError {
		return fmt.Errorf("%s... (%d bytes)", truncate(text, maxLoggedError), len(text))
	}
	return err
}

// redeliverSkipped makes the attempt at a skipped message that a request asks for. If there is no outcome, serve asks again.
func (c *Consumer) redeliverSkipped(ctx context.Context, cancel context.CancelCauseFunc, item workItem) workResult {
	req, err := c.admin.countAttempt(item, 1)
	if err != nil {
		c.warn("request not done: trying again", err, "seq", item.seq)
	}
	if err != nil || req.ID == "" {
		return workResult{}
	}
	item.tooManyCrashes = req.Attempts > maxRetryCrashes
	res := c.attemptMessage(ctx, cancel, item)
	if res.disposition != postponed {
		res.requestID = req.ID
	} else {
		_, _ = c.admin.countAttempt(item, -1) // otherwise the attempt counts as a crash
	}
	return res
}
