package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// A cursorLoad reads the cursor of one partition. It is removed from Consumer.loading when the partition is given
// up.
type cursorLoad struct {
	part            int
	former          *partition // the lane that the partition had before the stream was made anew, or nil
	token           uint64     // the fencing token from before the cursor was read; 0 if the partition is lost already
	cursor          cursor
	intactUpTo      uint64 // up to which sequence the stream still has the messages that the cursor is about
	outputCursorSeq uint64 // the sequence of the progress record in the output stream
	bucketBehind    bool   // the cursor in the bucket is not the one in that record
	err             error
}

// startLoading begins to read the cursors of partitions. The caller holds c.mu.
func (c *Consumer) startLoading(parts []int) {
	if c.ctx.Err() != nil {
		return
	}
	var loads []*cursorLoad
	for _, part := range parts {
		load := &cursorLoad{part: part, former: c.removePartition(part)}
		load.token, _ = c.group.Token(part) // after an error, OnRevoke follows
		c.loading[part] = load
		if load.former != nil {
			load.former.replaced = true
			if load.former.running > 0 { // the other partitions do not wait for this handler
				c.wg.Go(func() { c.loadUntilDone([]*cursorLoad{load}) })
				continue
			}
		}
		loads = append(loads, load)
	}
	c.wg.Go(func() { c.loadUntilDone(loads) })
}

// loadUntilDone reads cursors until it has all of them. A partition begins when its cursor was read, and the outputs of its
// former lane are stored.
func (c *Consumer) loadUntilDone(loads []*cursorLoad) {
	var former []*partition
	for _, load := range loads {
		if load.former != nil {
			<-load.former.drained
			former = append(former, load.former)
		}
	}
	for len(loads) > 0 {
		err := c.commitAll(c.ctx, former)
		if err == nil {
			former = nil
			loads, err = c.loadCursors(loads)
		}
		if err == nil || c.ctx.Err() != nil {
			return
		}
		if errors.Is(err, ErrMismatch) {
			c.cancel(err)
			return
		}
		c.cfg.Logger.Warn("partitions wait: their progress cannot be read", "stream", c.cfg.Stream, "partitions", len(loads), "err", err)
		pause.For(c.ctx, reloadDelay)
	}
}

// loadCursors reads cursors once, and begins the partitions whose cursors it has. It returns the other loads.
func (c *Consumer) loadCursors(loads []*cursorLoad) (rest []*cursorLoad, err error) {
	absent, get := c.partitionsWithoutCursor(loads), cursorGetter(c.group.Get)
	if len(loads) > defaultPartitions && c.bucketIsUnreplicated() {
		get = c.getUnreplicated
	}
	forEachParallel(loads, func(load *cursorLoad) { c.loadCursor(load, absent[load.part], get) })
	// The stream is asked after the cursors were read, so that no cursor can be beyond its end.
	info, err := c.input.confirmedInfo(c.ctx, func(info *jetstream.StreamInfo) bool { return c.reachesCursors(info, loads) })
	if err == nil {
		err = c.detectTruncation(loads, info)
	}
	if err != nil {
		return loads, err
	}
	return c.startPartitions(loads, info)
}

// reachesCursors reports whether info describes the stream that this member reads, at least as far as the cursors have come.
func (c *Consumer) reachesCursors(info *jetstream.StreamInfo, loads []*cursorLoad) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return info.Created.Equal(c.streamCreated) && !slices.ContainsFunc(loads, func(load *cursorLoad) bool {
		cur := load.cursor
		cur.rebase(info, c.start)
		return load.cursor.Created.After(info.Created) || max(cur.upto(), cur.Last) > info.State.LastSeq
	})
}

// partitionsWithoutCursor returns partitions that certainly have no records. For the many partitions of a new group, one list is quicker than
// to ask for each. A list from a server that is behind lacks the record that absent writes first. Former owners cannot write
// after that record.
func (c *Consumer) partitionsWithoutCursor(loads []*cursorLoad) map[int]bool {
	if !c.start.noProgress || len(loads) < defaultPartitions {
		return nil
	}
	if c.output != nil { // if a record comes there later, the guard of the first batch finds it
		if m, err := c.lastOutputCursor(c.ctx); err != nil || m.Seq > 0 {
			return nil
		}
	}
	probe := lease.KeyValue(c.cfg.Group, "probe-"+nuid.Next())
	if _, err := c.bucket.Put(c.ctx, kv.Write{Key: probe, Value: []byte("{}"), TTL: time.Minute}); err != nil {
		return nil
	}
	keys, _ := c.bucket.Keys(c.ctx, lease.KeyValue(c.cfg.Group, "*"))
	if slices.Sort(keys); !slices.Contains(keys, probe) {
		return nil
	}
	absent := map[int]bool{}
	for _, load := range loads {
		_, there := slices.BinarySearch(keys, lease.KeyValue(c.cfg.Group, cursorKey(load.part)))
		absent[load.part] = !there
	}
	return absent
}

// A cursorGetter returns the newest value of a key of the group.
type cursorGetter func(ctx context.Context, key string) ([]byte, error)

func (c *Consumer) bucketIsUnreplicated() bool {
	info, _, err := c.bucket.Inspect(c.ctx)
	return err == nil && info.Config.Replicas == 1 && (info.Cluster == nil || len(info.Cluster.Replicas) == 0)
}

// getUnreplicated is a getter for a bucket with one copy. Group.Get writes each value again, because a copy may be behind.
func (c *Consumer) getUnreplicated(ctx context.Context, key string) ([]byte, error) {
	e, err := c.bucket.Get(ctx, lease.KeyValue(c.cfg.Group, key))
	if e.Foreign {
		return c.group.Get(ctx, key) // it has the error for that
	}
	return e.Value, err
}

// loadCursor reads the records of one partition. absent: it has none.
func (c *Consumer) loadCursor(load *cursorLoad, absent bool, get cursorGetter) {
	if load.cursor, load.outputCursorSeq, load.err = (cursor{}), 0, nil; absent {
		return
	}
	if load.cursor, load.err = c.readCursor(load.part, get); load.err != nil || c.output == nil {
		return
	}
	var m outputCursor
	if m, load.outputCursorSeq, load.err = c.readOutputCursor(c.ctx, load.part); load.outputCursorSeq == 0 { // this will be the group's first output
		return
	}
	// If the bucket has the later creation time, the stream may have been restored, and the bucket's details still apply.
	load.bucketBehind = load.cursor.Seq != m.Seq || load.cursor.Upto != m.Upto
	if load.cursor.Created.Before(m.Created) {
		load.bucketBehind, load.cursor.Inflight, load.cursor.Pending, load.cursor.Skipped = true, nil, nil, &skipList{}
	}
	for i, k := range m.Pending {
		if j := slices.IndexFunc(load.cursor.Pending, func(b pendingKey) bool { return b.Key == k.Key && b.Seqs[0] == k.Seqs[0] }); j >= 0 {
			m.Pending[i].keyStatus = load.cursor.Pending[j].keyStatus
		}
	}
	load.cursor.Stream, load.cursor.Created, load.cursor.streamTail, load.cursor.Retried = m.Stream, m.Created, m.streamTail, m.Retried
	load.cursor.Seq, load.cursor.Upto, load.cursor.Pending, load.cursor.sealed = m.Seq, m.Upto, m.Pending, m.sealed
	load.cursor.SkipChanges = m.SkipChanges
}

// readCursor returns the cursor that the last owner of a partition has stored.
func (c *Consumer) readCursor(part int, get cursorGetter) (cursor, error) {
	data, err := get(c.ctx, cursorKey(part))
	if err != nil || data == nil {
		return cursor{}, err
	}
	cur, ok := parseCursor(data)
	if !ok {
		return cur, fmt.Errorf("%w: value %s of group %s is no cursor", ErrMismatch, cursorKey(part), c.cfg.Group)
	}
	if !c.matchesGroup(cur) {
		return cur, fmt.Errorf("%w: group %s reads stream %s by key token %d, in %d partitions", ErrMismatch, c.cfg.Group, cur.Stream, cur.KeyToken, cur.partitions())
	}
	return cur, nil
}

// detectTruncation finds out whether the stream still has the messages that the cursors are about.
func (c *Consumer) detectTruncation(loads []*cursorLoad, info *jetstream.StreamInfo) error {
	list := make([]streamTail, len(loads))
	for i, load := range loads {
		if cur := load.cursor; load.err == nil {
			cur.rebase(info, c.start)
			list[i] = cur.streamTail
		}
	}
	kept, err := c.lookup.intactUpTo(c.ctx, info, list...)
	for i, load := range loads {
		load.intactUpTo = kept[list[i]]
	}
	return err
}

// startPartitions adds lanes for the partitions whose cursors were read, and returns the other loads.
func (c *Consumer) startPartitions(loads []*cursorLoad, info *jetstream.StreamInfo) (rest []*cursorLoad, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.streamCreated.Equal(info.Created) {
		c.reloadAll(info.Created)
	}
	c.sched.highestRead, c.sparseSequences = max(c.sched.highestRead, unusedSequences(info.Config)), skipsSequences(info.Config)
	back := 0 // partitions whose cursor was beyond the stream's end
	for _, load := range loads {
		switch {
		case c.loading[load.part] != load: // the partition was given up in the meantime
			continue
		case load.err != nil:
			rest, err = append(rest, load), load.err
			continue
		}
		delete(c.loading, load.part)
		if before := load.cursor.upto(); c.resumePartition(load, info).highestStarted < before {
			back++
		}
	}
	if back > 0 {
		c.cfg.Logger.Warn("the stream was made anew, or has lost its end: beginning there", "stream", c.cfg.Stream, "partitions", back)
	}
	c.lastFastRequest = time.Now()
	c.startWorker()
	c.startReaders()
	return rest, err
}
