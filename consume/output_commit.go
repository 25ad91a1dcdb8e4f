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
var errFenced = errors.New("a partition of the batch is another member's")

// addHandled keeps the outputs of a handled message until they are stored. The caller holds c.mu.
func (c *Consumer) addHandled(p *partition, m *Message, retried string, skip skipChange) {
	if c.output == nil || p.discarded {
		return
	}
	if !c.atomic { // the ids let the stream drop what it is sent twice; another message can get the same sequence later
		for i, o := range m.outputs {
			o.Header = nats.Header{"Nats-Msg-Id": {fmt.Sprintf("%s.%x.%d.%d", c.cfg.Group, m.Time.UnixNano(), m.Sequence, i)}}
		}
	}
	h := handledMsg{seq: m.Sequence, key: m.Key, outputs: m.outputs, requestID: retried, skip: skip}
	for _, o := range h.outputs {
		h.bytes += len(o.Subject) + len(o.Data)
	}
	if retried != "" {
		h.seq = 0
	}
	p.uncommitted = append(p.uncommitted, h)
	c.pendingMsgs += 1 + len(m.outputs)
	c.pendingBytes += h.bytes
	m.outputs = nil
	notify(c.commitDue)
	if c.pendingMsgs >= commitThreshold || c.pendingBytes >= maxBatchBytes {
		notify(c.commitNow)
	}
}

func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// commitLoop stores outputs until the consumer ends. Then revoke stores those that are left.
func (c *Consumer) commitLoop() {
	for {
		select {
		case <-c.commitDue:
		case <-c.ctx.Done():
			return
		}
		wait := time.NewTimer(commitDelay)
		select {
		case <-wait.C:
		case <-c.commitNow:
		case <-c.ctx.Done():
		}
		wait.Stop()
		c.mu.Lock()
		var list []*partition
		for i := range c.sched.partitions {
			p := c.sched.partitions[(i+c.rotation)%len(c.sched.partitions)]
			if p != nil && len(p.uncommitted) > 0 {
				list = append(list, p)
			}
		}
		c.rotation += len(c.sched.partitions) / 3
		c.mu.Unlock()
		_, err := c.commit(c.ctx, list)
		if err != nil && c.ctx.Err() == nil {
			c.cfg.Logger.Warn("outputs not stored", "stream", c.cfg.Output.Stream, "err", err)
		}
		c.mu.Lock()
		if c.pendingMsgs > 0 {
			notify(c.commitDue)
		}
		if c.pendingMsgs >= commitThreshold || c.pendingBytes >= maxBatchBytes {
			notify(c.commitNow)
		}
		c.mu.Unlock()
	}
}

// commitAll stores everything that the lanes have left. The partitions of the lanes are being given up.
func (c *Consumer) commitAll(ctx context.Context, list []*partition) error {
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
func (c *Consumer) commit(ctx context.Context, list []*partition) (any bool, err error) {
	c.commitSem <- struct{}{} // one batch at a time, because the guards of a batch come from the one before
	defer func() { <-c.commitSem }()
	// A batch that has begun is finished even if the consumer ends: otherwise nobody knows whether it is
	// stored.
	ctx = context.WithoutCancel(ctx)
	if b, ok := c.takeUnresolved(); ok {
		if err := c.commitBatch(ctx, b); err != nil && !errors.Is(err, errFenced) {
			return true, err
		}
	}
	each := [][]*partition{list}
	if !c.atomic {
		each = slices.Collect(slices.Chunk(list, 1))
	}
	for _, list := range each {
		c.mu.Lock()
		b, err := c.buildBatch(list)
		c.mu.Unlock()
		if err != nil {
			return any, err
		}
		if len(b.parts) == 0 {
			continue
		}
		any = true
		if err := c.commitBatch(ctx, b); err != nil && !errors.Is(err, errFenced) {
			return any, err
		}
	}
	return any, nil
}

// takeUnresolved returns the last batch if its outcome is unknown. It must be sent again before any other batch: if it was
// stored, a new batch would be refused as if another member had taken over. A batch with a discarded lane is dropped.
func (c *Consumer) takeUnresolved() (b outputBatch, ok bool) {
	if c.unresolved == nil {
		return b, false
	}
	b, c.unresolved = *c.unresolved, nil
	c.mu.Lock()
	defer c.mu.Unlock()
	return b, !slices.ContainsFunc(b.parts, func(part batchPart) bool { return part.partition.discarded })
}

// commitBatch stores a batch, and returns when the outcome is known. Until then it repeats the same batch: the
// guards allow only one of the copies to be stored.
func (c *Consumer) commitBatch(ctx context.Context, b outputBatch) error {
	ctx, cancel := context.WithTimeout(ctx, 2*sendTimeout(b.bytes))
	defer cancel()
	began := time.Now()
	var why error // of the last attempt that ctx did not end
	for n := 0; ; n++ {
		last, err := c.sendBatch(ctx, b)
		if err == nil {
			c.markCommitted(b, func(part batchPart) uint64 { return last - uint64(len(b.msgs)-1-part.cursorIndex) })
			return nil
		}
		if c.shrinkBatchLimit(b, err) {
			return nil // the next batches have the messages
		}
		if done, lookErr := c.checkBatchOutcome(ctx, b, time.Since(began) > requestTimeout); done || errors.Is(lookErr, errFenced) {
			return lookErr
		}
		if ctx.Err() != nil {
			c.unresolved = &b
			err = fmt.Errorf("%w: %w", context.Cause(ctx), cmp.Or(why, err))
			return explainRefusedPublish(c.js.Conn(), err, c.output.CachedInfo().Config.Subjects)
		}
		why = err
		c.cfg.Logger.Debug("outputs not stored yet", "stream", c.cfg.Output.Stream, "err", err)
		pause.For(ctx, min(minIOBackoff<<min(n, 4), maxIOBackoff))
	}
}

// checkBatchOutcome finds out what became of a batch that was not acknowledged. done reports whether it is stored. If
// another member has stored progress of a partition, examine drops the lane, and the error is errStale.
//
// The output stream may have less progress than this member has stored there. At first, that only means that the
// server that answered is behind. If late is true, the stream was made anew, or has lost its end. Then examine
// drops all lanes.
func (c *Consumer) checkBatchOutcome(ctx context.Context, b outputBatch, late bool) (done bool, err error) {
	var mu sync.Mutex // guards the variables below
	places := make(map[*partition]uint64, len(b.parts))
	var stale []*partition
	var missing []batchPart
	var failed error
	less := false
	forEachParallel(b.parts, func(part batchPart) {
		r, at, err := c.readOutputCursor(ctx, part.partition.id)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err != nil:
			failed = err
		case r.Nonce == b.nonce:
			places[part.partition] = at
		case at > part.expectedSeq:
			stale = append(stale, part.partition)
		case at < part.expectedSeq:
			less = true
			if at == 0 {
				missing = append(missing, part)
			}
		}
	})
	switch {
	case len(stale) > 0:
		c.discardAndReload(stale, "another member has gone on with partitions: outputs dropped")
		return false, errFenced
	case c.resetExpiredGuards(ctx, missing):
		return false, errFenced // the next batch has the messages
	case less && late:
		c.discardAndReload(c.affectedPartitions(b), "the output stream was made anew, or has lost its end: handling some messages again")
		return false, errFenced
	case failed != nil || len(places) < len(b.parts):
		return false, failed
	}
	c.markCommitted(b, func(part batchPart) uint64 { return places[part.partition] })
	return true, nil
}

// resetExpiredGuards handles partitions whose cursor the output stream no longer has. If the stream's limits, such as
// max_age, have removed the cursor, the next batch expects none. It reports whether that applies to any of them.
//
// Only the owner may do this. For a former owner, the missing cursor may have been that of its successor.
func (c *Consumer) resetExpiredGuards(ctx context.Context, missing []batchPart) (reset bool) {
	if len(missing) == 0 {
		return false
	}
	info, err := c.out.info(ctx)
	if err != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, part := range missing {
		if part.expectedSeq < info.State.FirstSeq && !c.isLost(part.partition) {
			part.partition.outputCursorSeq, reset = 0, true
		}
	}
	return reset
}

// affectedPartitions returns the lanes of this member, and those of a batch whose partitions are being given up.
func (c *Consumer) affectedPartitions(b outputBatch) (list []*partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.sched.partitions {
		if p != nil {
			list = append(list, p)
		}
	}
	for _, part := range b.parts {
		if c.sched.partitions[part.partition.id] != part.partition {
			list = append(list, part.partition)
		}
	}
	return list
}

// markCommitted notes that a batch is stored. place returns the sequence of the progress record of each share.
func (c *Consumer) markCommitted(b outputBatch, place func(batchPart) uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, part := range b.parts {
		if part.partition.discarded { // the lane was discarded in the meantime
			continue
		}
		for _, h := range part.partition.uncommitted[:part.handled] {
			c.pendingMsgs -= 1 + len(h.outputs)
			c.pendingBytes -= h.bytes
			part.partition.skips.apply(h.skip)
			part.partition.committedSeq = max(part.partition.committedSeq, h.seq)
			delete(part.partition.suspects, h.seq)
		}
		part.partition.uncommitted = slices.Clone(part.partition.uncommitted[part.handled:])
		part.partition.outputCursorSeq, part.partition.committed, part.partition.sealSeq, part.partition.dirty = place(part), part.cursor, part.sealSeq, true
	}
	c.startWorker()
}

// discardAndReload drops lanes because the output stream has other progress of their partitions than this member has
// stored. If a partition still belongs to this member, dismiss reads that progress, and goes on from there.
func (c *Consumer) discardAndReload(list []*partition, why string) {
	c.cfg.Logger.Warn(why, "stream", c.cfg.Stream, "output", c.cfg.Output.Stream, "partitions", len(list))
	c.mu.Lock()
	defer c.mu.Unlock()
	var again []int
	for _, p := range list {
		c.discardOutputs(p)
		if c.sched.partitions[p.id] == p {
			again = append(again, p.id)
		}
	}
	if len(again) > 0 {
		c.startLoading(again)
		c.startReaders()
	}
}

// discardOutputs drops the outputs that a lane has not stored. The caller holds c.mu.
func (c *Consumer) discardOutputs(p *partition) {
	p.discarded = true
	for _, h := range p.uncommitted {
		c.pendingMsgs -= 1 + len(h.outputs)
		c.pendingBytes -= h.bytes
	}
	p.uncommitted = nil
	c.startWorker()
}
