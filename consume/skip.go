package consume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/advice"
)

// openDead checks the stream of dead letters.
func (c *Consumer) openDead(ctx context.Context) error {
	name := c.cfg.DeadLetter
	if name == "" {
		return nil
	}
	info, err := source{c.node, c.js, name}.info(ctx)
	if errors.Is(err, ErrNoStream) {
		return fmt.Errorf("%w; make it: %s", err, advice.Target{}.NATS("stream add %s --subjects %s --defaults", name, "dead.>"))
	}
	if err != nil {
		return err
	}
	if c.dead = info.Config; len(c.dead.Subjects) == 0 {
		return &ConfigError{"DeadLetter", "stream " + name + " has no subject: add one, such as dead.>"}
	}
	return nil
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

// toSkip reports whether somebody has asked to skip a message. The caller holds c.mu.
func (c *Consumer) toSkip(m *Message) bool {
	return slices.ContainsFunc(c.requests, func(r request) bool { return !r.Retry && r.Seq == m.Sequence && r.Time.Equal(m.Time) })
}

// obey does what people ask with SkipMessage and RetryMessage, until the consumer ends.
func (c *Consumer) obey() {
	defer c.asked.Close()
	for {
		var again <-chan time.Time
		for _, r := range c.hear() {
			again = time.After(lookEvery)
			if err := c.serve(r); err != nil {
				c.warn("request not done: trying again", err, "seq", r.Seq)
				again = time.After(loadAgain)
				break
			}
		}
		select {
		case <-c.asked.Changed():
		case <-again:
		case <-c.ctx.Done():
			return
		}
	}
}

// hear returns the requests that are in the bucket.
func (c *Consumer) hear() []request {
	changed, _ := c.asked.Take()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range changed {
		c.requests = nil
		_ = json.Unmarshal(e.Value, &c.requests) // without a record there are none
	}
	return c.requests
}

// serve takes the next step for a request, if this member has its message.
func (c *Consumer) serve(r request) error {
	l, done := c.press(r)
	if !done {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, 2*askFor)
	defer cancel()
	if l != nil {
		err := c.checkpoint(ctx, []*lane{l})
		c.mu.Lock()
		w := l.written
		c.mu.Unlock()
		if err != nil || w == nil || !w.covers(r.key(), r.Seq) && !r.Retry || r.Retry && !slices.Contains(w.Retried, r.ID) {
			return err
		}
	}
	return editRequests(ctx, c.bucket, c.cfg.Group, func(list []request) ([]request, error) {
		return slices.DeleteFunc(list, func(o request) bool { return o.ID == r.ID }), nil
	})
}

// press lets the workers do what a request asks for, and reports whether that is done. If it also returns a lane, the
// request must stay until the lane's record says that it is done.
func (c *Consumer) press(r request) (_ *lane, done bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.hire()
	for _, s := range c.busy {
		if !r.Retry && s.cancel != nil && (s.hand.Running || s.lent != nil) && s.first() == r.Seq && s.stored.Equal(r.Time) {
			s.cancel(ErrSkipped)
		}
	}
	l := c.lanes.all[partOf(r.key(), len(c.lanes.all))]
	if l == nil || c.lost(l) { // the owner may know more
		return nil, false
	}
	s := l.keys[r.key()]
	open, lent := r.Seq > l.pos() || s != nil && s.first() <= r.Seq, s != nil && s.loan != nil || c.lent[r.key()]
	if open && s != nil && s.resting && s.timer != nil && (r.Retry || s.first() == r.Seq && c.hurried != r) && s.timer.Stop() {
		c.hurried = r
		c.lanes.wake(s)
	}
	switch {
	case !r.Retry || slices.Contains(l.record.Retried, r.ID):
		return l, !open
	case lent || slices.ContainsFunc(l.results, func(res result) bool { return res.skip.Seq == r.Seq }):
		return nil, false // it is not decided yet whether the message is skipped
	case open || !l.skips.list.mayContain(r.Seq):
		return nil, true // each owner tries an open message, and one that has succeeded needs no retry
	case !time.Now().Before(l.rests[r.Seq]):
		c.lanes.recall(l, r.key(), r.Seq)
	}
	return nil, false
}
