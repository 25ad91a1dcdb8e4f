package consume

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// onRevoke is the group's OnRevoke. It stops the handlers of the partitions, and stores their progress.
func (c *Consumer) onRevoke(ctx context.Context, parts []int) {
	parts = slices.DeleteFunc(slices.Clone(parts), func(part int) bool { return part >= len(c.sched.partitions) }) // see assign
	var going []*partition
	var lent []*keyQueue
	stop := func(running, lend bool) {
		list := c.releasePartitions(parts, running)
		c.waitUntil(func() bool {
			if lend {
				lent = append(lent, c.detachStragglers()...)
			}
			return !slices.ContainsFunc(list, func(p *partition) bool { return p.running > 0 })
		})
		going = append(going, list...)
	}
	lend := c.allowsStragglers()
	if !lend {
		c.awaitHandlersBeforeMove(parts)
		stop(true, false) // the other partitions go on meanwhile
	}
	stop(false, lend)
	err := c.storeRevoked(context.WithoutCancel(ctx), going, lent) // ctx may have ended
	if err != nil {
		c.cfg.Logger.Warn("progress not stored: the next owners handle some messages again", "stream", c.cfg.Stream, "err", err)
	}
	c.mu.Lock()
	untold := slices.ContainsFunc(lent, func(q *keyQueue) bool { return q.partition.discarded })
	c.mu.Unlock()
	if err != nil || untold || slices.ContainsFunc(going, c.isLost) {
		c.waitUntil(func() bool { return !anyRunning(lent) }) // the next owners, perhaps this member again, do not know of the loans
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range going {
		p.released = true
		c.output.discardOutputs(p) // it was not possible to store these
	}
}

// storeRevoked stores the outputs and cursors of revoked partitions. It retries for askFor, and beyond that for as long as a
// straggler runs: until the cursor names the straggler, its partition cannot move.
//
// It leaves out lost partitions. Their next owner repeats the messages whose progress was not stored.
func (c *Consumer) storeRevoked(ctx context.Context, going []*partition, stragglers []*keyQueue) error {
	for began := time.Now(); ; {
		attempt, cancel := context.WithTimeout(ctx, balance.DefaultRevokeTimeout)
		err := c.flushProgress(attempt, slices.DeleteFunc(slices.Clone(going), c.isLost))
		cancel()
		c.mu.Lock()
		running := anyRunning(stragglers)
		c.mu.Unlock()
		if err == nil || !running && time.Since(began) > requestTimeout {
			return err
		}
		c.cfg.Logger.Debug("cannot store the progress of partitions that move; retrying", "stream", c.cfg.Stream, "err", err)
		c.cancelLostHandlers()
		pause.For(ctx, pollInterval)
	}
}

// anyRunning reports whether one of the keys is at a handler. The caller holds c.mu.
func anyRunning(keys []*keyQueue) bool {
	return slices.ContainsFunc(keys, func(q *keyQueue) bool { return q.cancel != nil })
}

// waitUntil waits until done, which is called with c.mu held, returns true. Meanwhile it ends the contexts of handlers if the
// lease is lost.
func (c *Consumer) waitUntil(done func() bool) {
	for wait := time.Millisecond; ; wait = min(2*wait, stragglerAfter/10) {
		c.mu.Lock()
		ok := done()
		c.mu.Unlock()
		if ok {
			return
		}
		c.cancelLostHandlers()
		<-time.After(wait)
	}
}

// drainHandlers prevents that more handlers begin. It waits for those that run, unless their partitions can move without them.
func (c *Consumer) drainHandlers(ctx context.Context) {
	began, told := time.Now(), false
	c.waitUntil(func() bool {
		c.sched.maxWorkers = 0
		others := len(c.group.Members()) > 1
		if others && !told && !c.allowsStragglers() && time.Since(began) > time.Second {
			told = true
			c.cfg.Logger.Warn("all keys of this member wait for a slow handler; they move without it "+raiseLevelHint, "stream", c.cfg.Stream)
		}
		return c.sched.running == 0 || others && c.allowsStragglers()
	})
	if c.hasPartitions() {
		ctx, cancel := context.WithTimeout(ctx, pullHeartbeat)
		defer cancel()
		c.storeReport(ctx)
	}
}

func (c *Consumer) hasPartitions() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.sched.partitions, func(p *partition) bool { return p != nil })
}

// releasePartitions removes the lanes of partitions, and returns them. running: only those that a worker has.
func (c *Consumer) releasePartitions(parts []int, running bool) (going []*partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, part := range parts {
		p, loading := c.loader.replacedPartition(part)
		if !loading {
			p = c.sched.partitions[part]
		}
		if running && (p == nil || p.running == 0) {
			continue
		}
		c.removePartition(part)
		c.loader.abandon(part)
		if p != nil {
			going = append(going, p)
		}
	}
	c.startReaders()
	return going
}

// cancelLostHandlers ends the contexts of handlers if another member may soon have their keys.
func (c *Consumer) cancelLostHandlers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, q := range c.running {
		lost := false
		if q.stragglerDone != nil {
			lost = c.node.LeaseLeft() < c.node.Lease()/5 || c.node.Incarnation() != q.straggler.Inc
		} else if c.isLost(q.partition) {
			lost, q.partition.lost = true, true
		}
		if lost && q.cancel != nil {
			q.cancel(ErrLost)
		}
	}
}
