package consume

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/balance"
)

// maxIdleCursorLag is how far the stored cursor of a partition without messages may be behind. After a crash the
// next owner reads that many messages in vain.
const maxIdleCursorLag = 1000

// runPeriodicTasks stores cursors and reports, and ends the contexts of handlers whose partition is lost. It returns when the
// consumer ends.
func (c *Consumer) runPeriodicTasks() {
	c.wg.Go(func() { c.every(pollInterval, c.cancelLostHandlers) })
	c.wg.Go(func() {
		idle := 0
		c.every(reportInterval, func() {
			idle++
			if c.hasPartitions() || len(c.group.Members()) > c.start.Partitions {
				idle = 0
			} else if idle%idleWarningPeriod == firstIdleWarning {
				c.warnIdle()
			}
			c.updatePendingKeyLimit()
			c.storeReport(c.ctx)
		})
	})
	c.every(c.cfg.SaveEvery, func() {
		c.mu.Lock()
		list := c.sched.unsavedPartitions(maxIdleCursorLag)
		c.mu.Unlock()
		if err := c.checkpoint(c.ctx, list); err != nil {
			c.warn("progress not stored", err)
		}
	})
}

// flushProgress stores the outputs and the progress of lanes that were given up. That includes lanes without messages: if a cursor
// stayed behind, the next owner would count handled messages as lost when the stream has removed them.
func (c *Consumer) flushProgress(ctx context.Context, list []*partition) error {
	return errors.Join(c.output.commitAll(ctx, list), c.saveCursors(ctx, list))
}

// checkpoint stores one batch of outputs and the progress of lanes that go on.
func (c *Consumer) checkpoint(ctx context.Context, list []*partition) error {
	if c.output.enabled() {
		if _, err := c.output.commit(ctx, list); err != nil {
			return err
		}
	}
	return c.saveCursors(ctx, list)
}

// saveCursors stores the cursors of lanes, and returns one of the errors.
func (c *Consumer) saveCursors(ctx context.Context, list []*partition) (failed error) {
	var once sync.Once
	forEachParallel(list, func(p *partition) {
		if err := c.saveCursor(ctx, p); err != nil {
			once.Do(func() { failed = err })
		}
	})
	return failed
}

// saveCursor stores the cursor of a lane. It is no error if the partition belongs to another member.
func (c *Consumer) saveCursor(ctx context.Context, p *partition) error {
	p.saveSem <- struct{}{} // an older cursor must not be stored after a newer one
	defer func() { <-p.saveSem }()
	c.mu.Lock()
	cur, skipChanges := c.bucketCursor(p), len(p.skips.unsaved)
	done := p.lastSaved != nil && cur.equal(*p.lastSaved) || p.replaced || p.released || !cur.Created.Equal(c.streamCreated)
	p.dirty = len(p.uncommitted) > 0 || p.running > 0
	c.mu.Unlock()
	if done {
		return nil
	}
	err := c.writeCursor(ctx, p.id, p.token, cur)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		p.savedSeq, p.lastSaved = cur.upto(), &cur
		p.skips.markSaved(skipChanges)
		return nil
	}
	p.lastSaved, p.dirty = nil, true
	if errors.Is(err, balance.ErrNotHeld) {
		return nil
	}
	return err
}

// writeCursor stores the cursor of a partition, if the member still has the partition under token.
func (c *Consumer) writeCursor(ctx context.Context, part int, token uint64, cur cursor) error {
	data, err := json.Marshal(c.sealForBucket(cur))
	if err != nil {
		return err
	}
	return c.group.PutWithToken(ctx, part, token, cursorKey(part), data)
}

// bucketCursor returns the record of a lane for the bucket. The caller holds c.mu.
func (c *Consumer) bucketCursor(p *partition) cursor {
	cur := c.stampCursor(p, p.cursorAt(p.handledUpTo(), nil))
	if c.output.enabled() { // the output stream's record counts; this one is for a later consumer that finds none there
		cur.setPosition(min(cur.upto(), p.committed.upto()), p.committed.Pending) // stored may still be of a longer stream
		cur.Retried = p.committed.Retried
	}
	cur.Skipped = p.skips.toStore(cur.Skips)
	now := time.Now()
	for i, k := range cur.Pending {
		if q := p.keys[k.Key]; q != nil && q.firstSeq() == k.Seqs[0] {
			cur.Pending[i].keyStatus = q.status(cur.Upto, now)
			cur.Blocked = cur.Blocked || p.pendingWeight >= c.sched.maxPendingKeys && q.stuck(now)
		}
	}
	cur.Busy, cur.Inflight = p.handlerStarted && (!p.removed || p.running > 0), p.inflightMsgs(cur.Seq)
	return cur
}

// stampCursor adds to a record who has written it, and about what. The caller holds c.mu.
func (c *Consumer) stampCursor(p *partition, cur cursor) cursor {
	cur.Stream, cur.KeyToken, cur.PID = c.cfg.Stream, c.cfg.KeyToken, c.node.PID()
	if c.start.Partitions != legacyPartitions {
		cur.Partitions = c.start.Partitions
	}
	if !p.removed {
		cur.streamTail = c.tail
	}
	return cur
}

// cursorAfter returns the record that says how far a lane has come when its first n results are stored.
func (p *partition) cursorAfter(n int) cursor {
	if n == len(p.uncommitted) && !p.replaced {
		return p.cursorAt(p.handledUpTo(), nil)
	}
	upto := p.committedSeq // only the results count, so that few keys are open
	for _, h := range p.uncommitted[:n] {
		upto = max(upto, h.seq)
	}
	return p.cursorAt(upto, p.uncommitted[n:])
}

// cursorAt returns the record that says that a lane has come to upto, except for some results. They are the last ones of
// their keys.
func (p *partition) cursorAt(upto uint64, except []handledMsg) cursor {
	var open []pendingKey
	places := map[string]int{}
	add := func(k pendingKey) {
		i, ok := places[k.Key]
		if !ok {
			places[k.Key], open = len(open), append(open, k)
			return
		}
		first := &open[i]
		first.More = first.More || len(first.Seqs) >= minQueuedSeqs
		if !first.More {
			first.Seqs, first.More = append(first.Seqs, k.Seqs...), k.More
		}
	}
	cur := p.metadata
	for _, h := range except {
		if h.requestID != "" {
			cur.Retried = slices.DeleteFunc(slices.Clone(cur.Retried), func(id string) bool { return id == h.requestID })
		} else if h.seq <= upto {
			add(pendingKey{Key: h.key, Seqs: []uint64{h.seq}})
		}
	}
	for _, q := range p.pendingQueues(upto) {
		seqs, more := q.firstSeqs(upto, minQueuedSeqs)
		add(pendingKey{Key: q.key, Seqs: seqs, More: more, Straggler: q.straggler})
	}
	cur.setPosition(upto, open)
	return cur
}
