package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// errStale: another member has stored progress of the partition in the meantime.
var errStale = errors.New("a partition of the batch is another member's")

// collect keeps the outputs of a handled message until they are stored. The caller holds c.mu.
func (c *Consumer) collect(l *lane, m *Message, retried string, skip skipChange) {
	if c.output == nil || l.stale {
		return
	}
	if !c.atomic { // the ids let the stream drop what it is sent twice; another message can get the same sequence later
		for i, o := range m.outputs {
			o.Header = nats.Header{"Nats-Msg-Id": {fmt.Sprintf("%s.%x.%d.%d", c.cfg.Group, m.Time.UnixNano(), m.Sequence, i)}}
		}
	}
	r := result{seq: m.Sequence, key: m.Key, msgs: m.outputs, retried: retried, skip: skip}
	for _, o := range r.msgs {
		r.bytes += len(o.Subject) + len(o.Data)
	}
	if retried != "" {
		r.seq = 0
	}
	l.results = append(l.results, r)
	c.pending += 1 + len(m.outputs)
	c.pendingBytes += r.bytes
	m.outputs = nil
	signal(c.due)
	if c.pending >= enough || c.pendingBytes >= maxBatchBytes {
		signal(c.full)
	}
}

func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// publish stores outputs until the consumer ends. Then revoke stores those that are left.
func (c *Consumer) publish() {
	for {
		select {
		case <-c.due:
		case <-c.ctx.Done():
			return
		}
		wait := time.NewTimer(commitAfter)
		select {
		case <-wait.C:
		case <-c.full:
		case <-c.ctx.Done():
		}
		wait.Stop()
		c.mu.Lock()
		var list []*lane
		for i := range c.lanes.all {
			l := c.lanes.all[(i+c.turn)%len(c.lanes.all)]
			if l != nil && len(l.results) > 0 {
				list = append(list, l)
			}
		}
		c.turn += len(c.lanes.all) / 3
		c.mu.Unlock()
		_, err := c.commit(c.ctx, list)
		if err != nil && c.ctx.Err() == nil {
			c.cfg.Logger.Warn("outputs not stored", "stream", c.cfg.Output.Stream, "err", err)
		}
		c.mu.Lock()
		if c.pending > 0 {
			signal(c.due)
		}
		if c.pending >= enough || c.pendingBytes >= maxBatchBytes {
			signal(c.full)
		}
		c.mu.Unlock()
	}
}

// commitAll stores everything that the lanes have left. The partitions of the lanes are being given up.
func (c *Consumer) commitAll(ctx context.Context, list []*lane) error {
	for more := c.output != nil && len(list) > 0; more; {
		var err error
		if more, err = c.commit(ctx, list); err != nil {
			return err
		}
	}
	return nil
}

// commit stores a batch of what the lanes have. any reports whether there was anything to store. Without
// atomic publishing, each lane has a batch of its own.
func (c *Consumer) commit(ctx context.Context, list []*lane) (any bool, err error) {
	c.pen <- struct{}{} // one batch at a time, because the guards of a batch come from the one before
	defer func() { <-c.pen }()
	// A batch that has begun is finished even if the consumer ends: otherwise nobody knows whether it is
	// stored.
	ctx = context.WithoutCancel(ctx)
	if b, ok := c.takeUnsettled(); ok {
		if err := c.settle(ctx, b); err != nil && !errors.Is(err, errStale) {
			return true, err
		}
	}
	each := [][]*lane{list}
	if !c.atomic {
		each = slices.Collect(slices.Chunk(list, 1))
	}
	for _, list := range each {
		c.mu.Lock()
		b, err := c.gather(list)
		c.mu.Unlock()
		if err != nil {
			return any, err
		}
		if len(b.shares) == 0 {
			continue
		}
		any = true
		if err := c.settle(ctx, b); err != nil && !errors.Is(err, errStale) {
			return any, err
		}
	}
	return any, nil
}

// takeUnsettled returns the last batch if its outcome is unknown. It must be sent again before any other batch: if it was
// stored, a new batch would be refused as if another member had taken over. A batch with a discarded lane is dropped.
func (c *Consumer) takeUnsettled() (b batch, ok bool) {
	if c.unsettled == nil {
		return b, false
	}
	b, c.unsettled = *c.unsettled, nil
	c.mu.Lock()
	defer c.mu.Unlock()
	return b, !slices.ContainsFunc(b.shares, func(s share) bool { return s.l.stale })
}

// settle stores a batch, and returns when the outcome is known. Until then it repeats the same batch: the
// guards allow only one of the copies to be stored.
func (c *Consumer) settle(ctx context.Context, b batch) error {
	ctx, cancel := context.WithTimeout(ctx, 2*sendTimeout(b.bytes))
	defer cancel()
	began := time.Now()
	var why error // of the last attempt that ctx did not end
	for n := 0; ; n++ {
		last, err := c.send(ctx, b)
		if err == nil {
			c.stored(b, func(s share) uint64 { return last - uint64(len(b.msgs)-1-s.place) })
			return nil
		}
		if c.shrink(b, err) {
			return nil // the next batches have the messages
		}
		if done, lookErr := c.examine(ctx, b, time.Since(began) > askFor); done || errors.Is(lookErr, errStale) {
			return lookErr
		}
		if ctx.Err() != nil {
			c.unsettled = &b
			err = fmt.Errorf("%w: %w", context.Cause(ctx), cmp.Or(why, err))
			return explainRefusedPublish(c.js.Conn(), err, c.output.CachedInfo().Config.Subjects)
		}
		why = err
		c.cfg.Logger.Debug("outputs not stored yet", "stream", c.cfg.Output.Stream, "err", err)
		pause.For(ctx, min(firstWait<<min(n, 4), lastWait))
	}
}

// examine finds out what became of a batch that was not acknowledged. done reports whether it is stored. If
// another member has stored progress of a partition, examine drops the lane, and the error is errStale.
//
// The output stream may have less progress than this member has stored there. At first, that only means that the
// server that answered is behind. If late is true, the stream was made anew, or has lost its end. Then examine
// drops all lanes.
func (c *Consumer) examine(ctx context.Context, b batch, late bool) (done bool, err error) {
	var mu sync.Mutex // guards the variables below
	places := make(map[*lane]uint64, len(b.shares))
	var stale []*lane
	var missing []share
	var failed error
	less := false
	each(b.shares, func(s share) {
		r, at, err := c.readMark(ctx, s.l.part)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err != nil:
			failed = err
		case r.Nonce == b.nonce:
			places[s.l] = at
		case at > s.guard:
			stale = append(stale, s.l)
		case at < s.guard:
			less = true
			if at == 0 {
				missing = append(missing, s)
			}
		}
	})
	switch {
	case len(stale) > 0:
		c.dismiss(stale, "another member has gone on with partitions: outputs dropped")
		return false, errStale
	case c.resetExpiredGuards(ctx, missing):
		return false, errStale // the next batch has the messages
	case less && late:
		c.dismiss(c.with(b), "the output stream was made anew, or has lost its end: handling some messages again")
		return false, errStale
	case failed != nil || len(places) < len(b.shares):
		return false, failed
	}
	c.stored(b, func(s share) uint64 { return places[s.l] })
	return true, nil
}

// resetExpiredGuards handles partitions whose cursor the output stream no longer has. If the stream's limits, such as
// max_age, have removed the cursor, the next batch expects none. It reports whether that applies to any of them.
//
// Only the owner may do this. For a former owner, the missing cursor may have been that of its successor.
func (c *Consumer) resetExpiredGuards(ctx context.Context, missing []share) (reset bool) {
	if len(missing) == 0 {
		return false
	}
	info, err := c.out.info(ctx)
	if err != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range missing {
		if s.guard < info.State.FirstSeq && !c.lost(s.l) {
			s.l.mark, reset = 0, true
		}
	}
	return reset
}

// with returns the lanes of this member, and those of a batch whose partitions are being given up.
func (c *Consumer) with(b batch) (list []*lane) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.lanes.all {
		if l != nil {
			list = append(list, l)
		}
	}
	for _, s := range b.shares {
		if c.lanes.all[s.l.part] != s.l {
			list = append(list, s.l)
		}
	}
	return list
}

// stored notes that a batch is stored. place returns the sequence of the progress record of each share.
func (c *Consumer) stored(b batch, place func(share) uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range b.shares {
		if s.l.stale { // the lane was discarded in the meantime
			continue
		}
		for _, r := range s.l.results[:s.n] {
			c.pending -= 1 + len(r.msgs)
			c.pendingBytes -= r.bytes
			s.l.skips.apply(r.skip)
			s.l.settled = max(s.l.settled, r.seq)
			delete(s.l.suspects, r.seq)
		}
		s.l.results = slices.Clone(s.l.results[s.n:])
		s.l.mark, s.l.stored, s.l.ahead, s.l.touched = place(s), s.r, s.ahead, true
	}
	c.hire()
}

// dismiss drops lanes because the output stream has other progress of their partitions than this member has
// stored. If a partition still belongs to this member, dismiss reads that progress, and goes on from there.
func (c *Consumer) dismiss(list []*lane, why string) {
	c.cfg.Logger.Warn(why, "stream", c.cfg.Stream, "output", c.cfg.Output.Stream, "partitions", len(list))
	c.mu.Lock()
	defer c.mu.Unlock()
	var again []int
	for _, l := range list {
		c.discard(l)
		if c.lanes.all[l.part] == l {
			again = append(again, l.part)
		}
	}
	if len(again) > 0 {
		c.open(again)
		c.place()
	}
}

// discard drops the outputs that a lane has not stored. The caller holds c.mu.
func (c *Consumer) discard(l *lane) {
	l.stale = true
	for _, r := range l.results {
		c.pending -= 1 + len(r.msgs)
		c.pendingBytes -= r.bytes
	}
	l.results = nil
	c.hire()
}
