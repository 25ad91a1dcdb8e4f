package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// try makes one attempt at the message of a job. ctx is for the handler, and cancel ends it.
func (c *Consumer) try(ctx context.Context, cancel context.CancelCauseFunc, j job) outcome {
	if j.loan != nil {
		if o, ok := c.borrowed(j); ok {
			return o
		}
	}
	m := j.m
	if m == nil {
		var err error
		if m, err = c.fetch(j); err != nil {
			c.warn("message not read: trying again", err, "seq", j.seq)
			return outcome{rest: loadAgain}
		} else if m == nil {
			return outcome{verdict: finished}
		}
	}
	p := c.prepare(j, m, cancel)
	switch {
	case p.wait:
		return outcome{rest: 1 + rand.N(lookEvery)} // messages that wait for their turn must not all ask at once
	case p.skip != nil:
		return c.skip(m, p.skip)
	}
	err := c.call(ctx, j, m, p)
	switch {
	case errors.Is(err, errLent):
		return outcome{}
	case err == nil:
		return outcome{verdict: finished, m: m}
	case errors.Is(context.Cause(ctx), ErrSkipped):
		return outcome{verdict: failed, failure: "its handler was stopped"}
	case ctx.Err() != nil || c.ctx.Err() != nil: // the handler was told to stop, so this is no failure
		return outcome{}
	case errors.Is(err, ErrCrashed) && !j.again:
		return outcome{rest: c.cfg.backoff(m.Attempt)}
	}
	return c.fail(j, m, p.tries+1, err)
}

// A plan says how a message is tried.
type plan struct {
	wait  bool  // not now
	skip  error // not at all, for this reason
	note  bool  // the record must be stored before the handler begins
	solo  bool  // the message runs alone
	tries int   // how often its handler has failed
}

// prepare decides how the message of a job is tried, and fills in its fields. If the handler is to be called, cancel ends its
// context from now on.
func (c *Consumer) prepare(j job, m *Message, cancel context.CancelCauseFunc) plan {
	s, l := j.s, j.s.l
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.began.Sub(l.looked) > trustFor || j.m == nil {
		if c.lost(l) { // OnRevoke will be called
			return plan{wait: true}
		}
		l.looked = s.began
	}
	if l.lost || c.lent[s.key] || c.ctx.Err() != nil {
		return plan{wait: true}
	}
	m.Attempt, m.Token, m.outputs = 1, l.token, nil
	if j.fatal {
		return plan{skip: ErrCrashed}
	} else if j.again {
		s.cancel = cancel
		return plan{}
	}
	s.stored = m.Time
	noted := l.written != nil && l.written.Busy                                              // otherwise another worker may be storing the first record
	if noted && l.begun && s.tries+len(l.suspects)+len(c.requests) == 0 && j.seq > l.doubt { // there is nothing to decide
		s.cancel, s.hand.Seq, s.hand.Running = cancel, j.seq, true
		return plan{}
	}
	p, h := l.judge(j.seq, s.tries, c.cfg.Attempts)
	m.Attempt = s.tries + h.Crashes + 1
	switch {
	case c.toSkip(m):
		p.skip = ErrSkipped
		if s.failure != "" {
			p.skip = fmt.Errorf("%w: %s", ErrSkipped, s.failure)
		}
	case c.cfg.Attempts > 0 && s.tries >= c.cfg.Attempts:
		p.skip = errors.New(s.failure)
	}
	if p.skip != nil {
		m.Attempt--
		return p
	}
	if p.solo && !c.admit(s, h, c.final(m)) {
		return plan{wait: true}
	}
	p.solo, h.Beside = p.solo && !s.beside, h.Beside || s.beside
	if h.Doubt {
		l.notes--
	} else if h.Crashes > 0 {
		h.Key = clip(s.key, maxFailure/2)
	}
	p.note = p.note || !noted
	s.cancel, s.hand, l.begun = cancel, h, true
	return p
}

// call calls the handler, and returns its error.
func (c *Consumer) call(ctx context.Context, j job, m *Message, p plan) error {
	if p.solo {
		defer c.isolate(j.s, m)()
	} else if p.note {
		c.note(j.s.l, m.Attempt > p.tries+1)
	}
	if p.note {
		c.mu.Lock()
		j.s.called = time.Now()
		c.mu.Unlock()
	}
	err := ctx.Err()
	if err == nil {
		err = c.handle(ctx, m)
	}
	if err == nil {
		err = c.checkOutputs(m)
	}
	crashed := errors.Is(err, ErrCrashed)
	c.mu.Lock()
	lent := j.s.lent != nil
	if crashed && j.s.hand.Running {
		j.s.hand.Doubt, j.s.hand.Key = false, clip(m.Key, maxFailure/2)
		j.s.l.suspect(j.s.hand)
	}
	suspected := j.s.beside || j.s.hand.Doubt
	j.s.cancel, j.s.hand, j.s.called = nil, hand{}, time.Time{}
	c.mu.Unlock()
	if suspected { // the next message may crash, and the record must not blame this one
		c.note(j.s.l, false)
	}
	if lent {
		c.giveBack(j.s.loan, m, err == nil)
		return errLent
	}
	return err
}

// fail decides what becomes of a message whose handler has failed for the nth time.
func (c *Consumer) fail(j job, m *Message, n int, err error) outcome {
	c.mu.Lock()
	c.stats.Failures++
	c.mu.Unlock()
	o := outcome{verdict: failed, rest: c.cfg.backoff(n)}
	o.failure = clip(cmp.Or(err.Error(), "error"), maxFailure) // the program's Error method runs without the lock
	if j.again || c.cfg.Attempts > 0 && n >= c.cfg.Attempts {
		if skipped := c.skip(m, err); skipped.verdict == finished {
			return skipped
		}
		return o
	}
	c.cfg.Logger.Warn("message not handled: trying again", "stream", c.cfg.Stream, "seq", m.Sequence, "key", m.Key, "attempt", m.Attempt, "after", o.rest, "err", forLog(err))
	return o
}

// skip gives a message up. If its dead letter cannot be stored, the message is postponed.
func (c *Consumer) skip(m *Message, why error) outcome {
	failure := clip(why.Error(), maxFailure)
	if err := c.storeDeadLetter(m, failure); err != nil {
		c.warn("message not skipped: its dead letter was not stored", err, "seq", m.Sequence, "dead_letter", c.cfg.DeadLetter)
		return outcome{rest: lastWait}
	}
	c.cfg.Logger.Error("message skipped", "stream", c.cfg.Stream, "seq", m.Sequence, "key", m.Key, "attempts", m.Attempt, "err", forLog(why))
	if c.cfg.OnSkip != nil {
		c.cfg.OnSkip(m, why)
	}
	m.outputs = nil
	return outcome{verdict: finished, m: m, skip: &Skip{m.Sequence, m.Subject, failure, m.Attempt, time.Now().UTC()}}
}

// maxLoggedError limits the text of a handler's error in the log, in bytes.
const maxLoggedError = 4 << 10

// forLog returns a handler's error, shortened if its text is very long.
func forLog(err error) error {
	if text := err.Error(); len(text) > maxLoggedError {
		return fmt.Errorf("%s... (%d bytes)", clip(text, maxLoggedError), len(text))
	}
	return err
}
