package consume

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// revoke is the group's OnRevoke. It stops the handlers of the partitions, and stores their progress.
func (c *Consumer) revoke(ctx context.Context, parts []int) {
	parts = slices.DeleteFunc(slices.Clone(parts), func(part int) bool { return part >= len(c.lanes.all) }) // see assign
	var going []*lane
	var lent []*strand
	stop := func(running, lend bool) {
		list := c.quit(parts, running)
		c.await(func() bool {
			if lend {
				lent = append(lent, c.lend()...)
			}
			return !slices.ContainsFunc(list, func(l *lane) bool { return l.running > 0 })
		})
		going = append(going, list...)
	}
	lend := c.mayLend()
	if !lend {
		c.linger(parts)
		stop(true, false) // the other partitions go on meanwhile
	}
	stop(false, lend)
	err := c.storeRevoked(context.WithoutCancel(ctx), going, lent) // ctx may have ended
	if err != nil {
		c.cfg.Logger.Warn("progress not stored: the next owners handle some messages again", "stream", c.cfg.Stream, "err", err)
	}
	c.mu.Lock()
	untold := slices.ContainsFunc(lent, func(s *strand) bool { return s.l.stale })
	c.mu.Unlock()
	if err != nil || untold || slices.ContainsFunc(going, c.lost) {
		c.await(func() bool { return !anyRunning(lent) }) // the next owners, perhaps this member again, do not know of the loans
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range going {
		l.ended = true
		c.discard(l) // it was not possible to store these
	}
}

// storeRevoked stores the outputs and cursors of revoked partitions. It retries for askFor, and beyond that for as long as a
// straggler runs: until the cursor names the straggler, its partition cannot move.
//
// It leaves out lost partitions. Their next owner repeats the messages whose progress was not stored.
func (c *Consumer) storeRevoked(ctx context.Context, going []*lane, stragglers []*strand) error {
	for began := time.Now(); ; {
		attempt, cancel := context.WithTimeout(ctx, balance.DefaultRevokeTimeout)
		err := c.store(attempt, slices.DeleteFunc(slices.Clone(going), c.lost))
		cancel()
		c.mu.Lock()
		running := anyRunning(stragglers)
		c.mu.Unlock()
		if err == nil || !running && time.Since(began) > askFor {
			return err
		}
		c.cfg.Logger.Debug("cannot store the progress of partitions that move; retrying", "stream", c.cfg.Stream, "err", err)
		c.look()
		pause.For(ctx, lookEvery)
	}
}

// anyRunning reports whether one of the keys is at a handler. The caller holds c.mu.
func anyRunning(keys []*strand) bool {
	return slices.ContainsFunc(keys, func(s *strand) bool { return s.cancel != nil })
}

// await waits until done, which is called with c.mu held, returns true. Meanwhile it ends the contexts of handlers if the
// lease is lost.
func (c *Consumer) await(done func() bool) {
	for wait := time.Millisecond; ; wait = min(2*wait, slowAfter/10) {
		c.mu.Lock()
		ok := done()
		c.mu.Unlock()
		if ok {
			return
		}
		c.look()
		<-time.After(wait)
	}
}

// windDown prevents that more handlers begin. It waits for those that run, unless their partitions can move without them.
func (c *Consumer) windDown(ctx context.Context) {
	began, told := time.Now(), false
	c.await(func() bool {
		c.lanes.workers = 0
		others := len(c.group.Members()) > 1
		if others && !told && !c.mayLend() && time.Since(began) > time.Second {
			told = true
			c.cfg.Logger.Warn("all keys of this member wait for a slow handler; they move without it "+raiseHint, "stream", c.cfg.Stream)
		}
		return c.lanes.running == 0 || others && c.mayLend()
	})
	if c.hasLanes() {
		ctx, cancel := context.WithTimeout(ctx, heartbeat)
		defer cancel()
		c.report(ctx)
	}
}

func (c *Consumer) hasLanes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.lanes.all, func(l *lane) bool { return l != nil })
}

// quit removes the lanes of partitions, and returns them. running: only those that a worker has.
func (c *Consumer) quit(parts []int, running bool) (going []*lane) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, part := range parts {
		l, o := c.lanes.all[part], c.loading[part]
		if o != nil {
			l = o.former
		}
		if running && (l == nil || l.running == 0) {
			continue
		}
		c.drop(part)
		delete(c.loading, part)
		if l != nil {
			going = append(going, l)
		}
	}
	c.place()
	return going
}

// look ends the contexts of handlers if another member may soon have their keys.
func (c *Consumer) look() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.busy {
		lost := false
		if s.lent != nil {
			lost = c.node.LeaseLeft() < c.node.Lease()/5 || c.node.Incarnation() != s.loan.Inc
		} else if c.lost(s.l) {
			lost, s.l.lost = true, true
		}
		if lost && s.cancel != nil {
			s.cancel(ErrLost)
		}
	}
}

// lost reports whether the member no longer has the partition under the token of l. It may have it under a newer one.
func (c *Consumer) lost(l *lane) bool {
	token, err := c.group.Token(l.part)
	return err != nil || token != l.token
}
