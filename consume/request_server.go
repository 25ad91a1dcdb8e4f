package consume

import (
	"context"
	"encoding/json"
	"slices"
	"time"
)

// listen begins to follow the requests. They are read before any handler begins, because they may be about a message that
// ends its process.
func (c *Consumer) listen(ctx context.Context) (err error) {
	if c.asked, err = c.bucket.WatchRecord(c.ctx, requestsKey(c.cfg.Group)); err != nil {
		return err
	}
	select {
	case <-c.asked.Synced():
		c.hear()
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	c.wg.Go(c.obey)
	return err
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

// toSkip reports whether somebody has asked to skip a message. The caller holds c.mu.
func (c *Consumer) toSkip(m *Message) bool {
	return slices.ContainsFunc(c.requests, func(r request) bool { return !r.Retry && r.Seq == m.Sequence && r.Time.Equal(m.Time) })
}

// retry makes the attempt at a skipped message that a request asks for. If there is no outcome, serve asks again.
func (c *Consumer) retry(ctx context.Context, cancel context.CancelCauseFunc, j job) outcome {
	r, err := c.countAttempt(j, 1)
	if err != nil {
		c.warn("request not done: trying again", err, "seq", j.seq)
	}
	if err != nil || r.ID == "" {
		return outcome{}
	}
	j.fatal = r.Begun > retryCrashes
	o := c.try(ctx, cancel, j)
	if o.verdict != postponed {
		o.retried = r.ID
	} else {
		_, _ = c.countAttempt(j, -1) // otherwise the attempt counts as a crash
	}
	return o
}

// countAttempt adds n to the attempts of the request to retry the message of a job. It returns the request, or zero if there
// is none that is still to be done. It also drops from the lane's record the requests that the bucket no longer has.
func (c *Consumer) countAttempt(j job, n int) (r request, err error) {
	c.mu.Lock()
	done := j.s.l.record.Retried // press may have seen a request that one of these has replaced
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.ctx), askFor)
	defer cancel()
	var before request
	var gone []string
	err = editRequests(ctx, c.bucket, c.cfg.Group, func(list []request) ([]request, error) {
		gone = slices.DeleteFunc(slices.Clone(done), func(id string) bool {
			return slices.ContainsFunc(list, func(o request) bool { return o.ID == id })
		})
		i := slices.IndexFunc(list, func(o request) bool { return o.Retry && o.Seq == j.seq && !slices.Contains(done, o.ID) })
		if r = (request{}); i >= 0 {
			if before.ID != list[i].ID { // otherwise the last write may have been stored, and must not count twice
				before = list[i]
			}
			list[i].Begun = max(before.Begun+n, 0)
			r = list[i]
		}
		return list, nil
	})
	if err == nil && r.ID != "" { // the write shows that the list was the newest
		c.mu.Lock()
		defer c.mu.Unlock()
		record := &j.s.l.record
		record.Retried = slices.DeleteFunc(slices.Clone(record.Retried), func(id string) bool { return slices.Contains(gone, id) })
	}
	return r, err
}
