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

// slack is how far the stored cursor of a partition without messages may be behind. After a crash the
// next owner reads that many messages in vain.
const slack = 1000

// housekeep stores cursors and reports, and ends the contexts of handlers whose partition is lost. It returns when the
// consumer ends.
func (c *Consumer) housekeep() {
	c.wg.Go(func() { c.every(lookEvery, c.look) })
	c.wg.Go(func() {
		idle := 0
		c.every(reportEvery, func() {
			if idle++; c.hasLanes() || len(c.group.Members()) > c.start.Partitions {
				idle = 0
			} else if idle%idleAgain == idleFirst {
				c.tellIdle()
			}
			c.adapt()
			c.report(c.ctx)
		})
	})
	c.every(c.cfg.SaveEvery, func() {
		c.mu.Lock()
		list := c.lanes.unsaved(slack)
		c.mu.Unlock()
		if err := c.checkpoint(c.ctx, list); err != nil {
			c.warn("progress not stored", err)
		}
	})
}

// every calls f again and again, until the consumer ends.
func (c *Consumer) every(d time.Duration, f func()) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			f()
		case <-c.ctx.Done():
			return
		}
	}
}

// store stores the outputs and the progress of lanes that were given up. That includes lanes without messages: if a cursor
// stayed behind, the next owner would count handled messages as lost when the stream has removed them.
func (c *Consumer) store(ctx context.Context, list []*lane) error {
	return errors.Join(c.commitAll(ctx, list), c.save(ctx, list))
}

// checkpoint stores one batch of outputs and the progress of lanes that go on.
func (c *Consumer) checkpoint(ctx context.Context, list []*lane) error {
	if c.output != nil {
		if _, err := c.commit(ctx, list); err != nil {
			return err
		}
	}
	return c.save(ctx, list)
}

// save stores the cursors of lanes, and returns one of the errors.
func (c *Consumer) save(ctx context.Context, list []*lane) (failed error) {
	var once sync.Once
	each(list, func(l *lane) {
		if err := c.saveLane(ctx, l); err != nil {
			once.Do(func() { failed = err })
		}
	})
	return failed
}

// saveLane stores the cursor of a lane. It is no error if the partition belongs to another member.
func (c *Consumer) saveLane(ctx context.Context, l *lane) error {
	l.ink <- struct{}{} // an older cursor must not be stored after a newer one
	defer func() { <-l.ink }()
	c.mu.Lock()
	r, skipChanges := c.progress(l), len(l.skips.unsaved)
	done := l.written != nil && r.same(*l.written) || l.replaced || l.ended || !r.Created.Equal(c.created)
	l.touched = len(l.results) > 0 || l.running > 0
	c.mu.Unlock()
	if done {
		return nil
	}
	err := c.write(ctx, l.part, l.token, r)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		l.saved, l.written = r.upto(), &r
		l.skips.markSaved(skipChanges)
		return nil
	}
	if l.written, l.touched = nil, true; errors.Is(err, balance.ErrNotHeld) {
		return nil
	}
	return err
}

// write stores the cursor of a partition, if the member still has the partition under token.
func (c *Consumer) write(ctx context.Context, part int, token uint64, r cursor) error {
	data, err := json.Marshal(c.sealForBucket(r))
	if err != nil {
		return err
	}
	return c.group.PutWithToken(ctx, part, token, cursorKey(part), data)
}

// progress returns the record of a lane for the bucket. The caller holds c.mu.
func (c *Consumer) progress(l *lane) cursor {
	r := c.stamp(l, l.positions(l.cursor(), nil))
	if c.output != nil { // the output stream's record counts; this one is for a later consumer that finds none there
		r.set(min(r.upto(), l.stored.upto()), l.stored.Open) // stored may still be of a longer stream
		r.Retried = l.stored.Retried
	}
	r.Skipped = l.skips.toStore(r.Skips)
	now := time.Now()
	for i, o := range r.Open {
		if s := l.keys[o.Key]; s != nil && s.first() == o.Seqs[0] {
			r.Open[i].trouble = s.trouble(r.Upto, now)
			r.Blocked = r.Blocked || l.held >= c.lanes.most && s.stuck(now)
		}
	}
	r.Busy, r.Hand = l.begun && (!l.over || l.running > 0), l.hands(r.Seq)
	return r
}

// stamp adds to a record who has written it, and about what. The caller holds c.mu.
func (c *Consumer) stamp(l *lane, r cursor) cursor {
	r.Stream, r.KeyToken, r.PID, r.Partitions = c.cfg.Stream, c.cfg.KeyToken, c.node.PID(), c.start.Partitions%manyPartitions
	if !l.over {
		r.newest = c.newest
	}
	return r
}

// after returns the record that says how far a lane has come when its first n results are stored.
func (l *lane) after(n int) cursor {
	if n == len(l.results) && !l.replaced {
		return l.positions(l.cursor(), nil)
	}
	upto := l.settled // only the results count, so that few keys are open
	for _, res := range l.results[:n] {
		upto = max(upto, res.seq)
	}
	return l.positions(upto, l.results[n:])
}

// positions returns the record that says that a lane has come to upto, except for some results. They are the last ones of
// their keys.
func (l *lane) positions(upto uint64, except []result) cursor {
	var open []openKey
	places := map[string]int{}
	add := func(o openKey) {
		i, ok := places[o.Key]
		if !ok {
			places[o.Key], open = len(open), append(open, o)
			return
		}
		first := &open[i]
		if first.More = first.More || len(first.Seqs) >= minKnown; !first.More {
			first.Seqs, first.More = append(first.Seqs, o.Seqs...), o.More
		}
	}
	r := l.record
	for _, res := range except {
		if res.retried != "" {
			r.Retried = slices.DeleteFunc(slices.Clone(r.Retried), func(id string) bool { return id == res.retried })
		} else if res.seq <= upto {
			add(openKey{Key: res.key, Seqs: []uint64{res.seq}})
		}
	}
	for _, s := range l.open(upto) {
		seqs, more := s.list(upto, minKnown)
		add(openKey{Key: s.key, Seqs: seqs, More: more, At: s.loan})
	}
	r.set(upto, open)
	return r
}
