package consume

import (
	"context"
	"encoding/json"
	"slices"
	"time"
)

// watchRequests begins to follow the requests. They are read before any handler begins, because they may be about a message that
// ends its process.
func (c *Consumer) watchRequests(ctx context.Context) (err error) {
	if c.requestWatch, err = c.bucket.WatchRecord(c.ctx, requestsKey(c.cfg.Group)); err != nil {
		return err
	}
	select {
	case <-c.requestWatch.Synced():
		c.readRequests()
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	c.wg.Go(c.serveRequests)
	return err
}

// serveRequests does what people ask with SkipMessage and RetryMessage, until the consumer ends.
func (c *Consumer) serveRequests() {
	defer c.requestWatch.Close()
	for {
		var again <-chan time.Time
		for _, req := range c.readRequests() {
			again = time.After(pollInterval)
			if err := c.serveRequest(req); err != nil {
				c.warn("request not done: trying again", err, "seq", req.Seq)
				again = time.After(reloadDelay)
				break
			}
		}
		select {
		case <-c.requestWatch.Changed():
		case <-again:
		case <-c.ctx.Done():
			return
		}
	}
}

// readRequests returns the requests that are in the bucket.
func (c *Consumer) readRequests() []adminRequest {
	changed, _ := c.requestWatch.Take()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range changed {
		c.requests = nil
		_ = json.Unmarshal(e.Value, &c.requests) // without a record there are none
	}
	return c.requests
}

// serveRequest takes the next step for a request, if this member has its message.
func (c *Consumer) serveRequest(req adminRequest) error {
	p, done := c.applyRequest(req)
	if !done {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.ctx, 2*requestTimeout)
	defer cancel()
	if p != nil {
		err := c.checkpoint(ctx, []*partition{p})
		c.mu.Lock()
		w := p.lastSaved
		c.mu.Unlock()
		if err != nil || w == nil || !w.covers(req.key(), req.Seq) && !req.Retry || req.Retry && !slices.Contains(w.Retried, req.ID) {
			return err
		}
	}
	return editRequests(ctx, c.bucket, c.cfg.Group, func(list []adminRequest) ([]adminRequest, error) {
		return slices.DeleteFunc(list, func(other adminRequest) bool { return other.ID == req.ID }), nil
	})
}

// applyRequest lets the workers do what a request asks for, and reports whether that is done. If it also returns a lane, the
// request must stay until the lane's record says that it is done.
func (c *Consumer) applyRequest(req adminRequest) (_ *partition, done bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.startWorker()
	for _, q := range c.running {
		if !req.Retry && q.cancel != nil && (q.inflight.Running || q.stragglerDone != nil) && q.firstSeq() == req.Seq && q.msgTime.Equal(req.Time) {
			q.cancel(ErrSkipped)
		}
	}
	p := c.sched.partitions[partitionOf(req.key(), len(c.sched.partitions))]
	if p == nil || c.isLost(p) { // the owner may know more
		return nil, false
	}
	q := p.keys[req.key()]
	open, lent := req.Seq > p.pos() || q != nil && q.firstSeq() <= req.Seq, q != nil && q.straggler != nil || c.stragglerKeys[req.key()]
	if open && q != nil && q.backingOff && q.backoffTimer != nil && (req.Retry || q.firstSeq() == req.Seq && c.lastExpedited != req) && q.backoffTimer.Stop() {
		c.lastExpedited = req
		c.sched.endBackoff(q)
	}
	switch {
	case !req.Retry || slices.Contains(p.metadata.Retried, req.ID):
		return p, !open
	case lent || slices.ContainsFunc(p.uncommitted, func(h handledMsg) bool { return h.skip.Seq == req.Seq }):
		return nil, false // it is not decided yet whether the message is skipped
	case open || !p.skips.list.mayContain(req.Seq):
		return nil, true // each owner tries an open message, and one that has succeeded needs no retry
	case !time.Now().Before(p.redeliverAfter[req.Seq]):
		c.sched.queueRedelivery(p, req.key(), req.Seq)
	}
	return nil, false
}

// skipRequested reports whether somebody has asked to skip a message. The caller holds c.mu.
func (c *Consumer) skipRequested(m *Message) bool {
	return slices.ContainsFunc(c.requests, func(req adminRequest) bool { return !req.Retry && req.Seq == m.Sequence && req.Time.Equal(m.Time) })
}

// redeliverSkipped makes the attempt at a skipped message that a request asks for. If there is no outcome, serve asks again.
func (c *Consumer) redeliverSkipped(ctx context.Context, cancel context.CancelCauseFunc, item workItem) workResult {
	req, err := c.countAttempt(item, 1)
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
		_, _ = c.countAttempt(item, -1) // otherwise the attempt counts as a crash
	}
	return res
}

// countAttempt adds n to the attempts of the request to retry the message of a job. It returns the request, or zero if there
// is none that is still to be done. It also drops from the lane's record the requests that the bucket no longer has.
func (c *Consumer) countAttempt(item workItem, n int) (req adminRequest, err error) {
	c.mu.Lock()
	done := item.queue.partition.metadata.Retried // press may have seen a request that one of these has replaced
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.ctx), requestTimeout)
	defer cancel()
	var before adminRequest
	var gone []string
	err = editRequests(ctx, c.bucket, c.cfg.Group, func(list []adminRequest) ([]adminRequest, error) {
		gone = slices.DeleteFunc(slices.Clone(done), func(id string) bool {
			return slices.ContainsFunc(list, func(other adminRequest) bool { return other.ID == id })
		})
		i := slices.IndexFunc(list, func(other adminRequest) bool {
			return other.Retry && other.Seq == item.seq && !slices.Contains(done, other.ID)
		})
		if req = (adminRequest{}); i >= 0 {
			if before.ID != list[i].ID { // otherwise the last write may have been stored, and must not count twice
				before = list[i]
			}
			list[i].Attempts = max(before.Attempts+n, 0)
			req = list[i]
		}
		return list, nil
	})
	if err == nil && req.ID != "" { // the write shows that the list was the newest
		c.mu.Lock()
		defer c.mu.Unlock()
		record := &item.queue.partition.metadata
		record.Retried = slices.DeleteFunc(slices.Clone(record.Retried), func(id string) bool { return slices.Contains(gone, id) })
	}
	return req, err
}
