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

// A load reads the cursor of one partition. It is removed from Consumer.loading when the partition is given
// up.
type load struct {
	part   int
	former *lane  // the lane that the partition had before the stream was made anew, or nil
	token  uint64 // the fencing token from before the cursor was read; 0 if the partition is lost already
	r      cursor
	kept   uint64 // up to which sequence the stream still has the messages that the cursor is about
	mark   uint64 // the sequence of the progress record in the output stream
	behind bool   // the cursor in the bucket is not the one in that record
	err    error
}

// open begins to read the cursors of partitions. The caller holds c.mu.
func (c *Consumer) open(parts []int) {
	if c.ctx.Err() != nil {
		return
	}
	var loads []*load
	for _, part := range parts {
		l := &load{part: part, former: c.drop(part)}
		l.token, _ = c.group.Token(part) // after an error, OnRevoke follows
		c.loading[part] = l
		if l.former != nil {
			l.former.replaced = true
			if l.former.running > 0 { // the other partitions do not wait for this handler
				c.wg.Go(func() { c.load([]*load{l}) })
				continue
			}
		}
		loads = append(loads, l)
	}
	c.wg.Go(func() { c.load(loads) })
}

// load reads cursors until it has all of them. A partition begins when its cursor was read, and the outputs of its
// former lane are stored.
func (c *Consumer) load(loads []*load) {
	var former []*lane
	for _, l := range loads {
		if l.former != nil {
			<-l.former.gone
			former = append(former, l.former)
		}
	}
	for len(loads) > 0 {
		err := c.commitAll(c.ctx, former)
		if err == nil {
			former = nil
			loads, err = c.recall(loads)
		}
		if err == nil || c.ctx.Err() != nil {
			return
		}
		if errors.Is(err, ErrMismatch) {
			c.cancel(err)
			return
		}
		c.cfg.Logger.Warn("partitions wait: their progress cannot be read", "stream", c.cfg.Stream, "partitions", len(loads), "err", err)
		pause.For(c.ctx, loadAgain)
	}
}

// recall reads cursors once, and begins the partitions whose cursors it has. It returns the other loads.
func (c *Consumer) recall(loads []*load) (rest []*load, err error) {
	absent, get := c.absent(loads), getter(c.group.Get)
	if len(loads) > fewPartitions && c.hasOneCopy() {
		get = c.getOnce
	}
	each(loads, func(l *load) { c.recallOne(l, absent[l.part], get) })
	// The stream is asked after the cursors were read, so that no cursor can be beyond its end.
	info, err := c.in.confirmedInfo(c.ctx, func(info *jetstream.StreamInfo) bool { return c.reachesCursors(info, loads) })
	if err == nil {
		err = c.compare(loads, info)
	}
	if err != nil {
		return loads, err
	}
	return c.begin(loads, info)
}

// reachesCursors reports whether info describes the stream that this member reads, at least as far as the cursors have come.
func (c *Consumer) reachesCursors(info *jetstream.StreamInfo, loads []*load) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return info.Created.Equal(c.created) && !slices.ContainsFunc(loads, func(l *load) bool {
		r := l.r
		r.within(info, c.start)
		return l.r.Created.After(info.Created) || max(r.upto(), r.Last) > info.State.LastSeq
	})
}

// absent returns partitions that certainly have no records. For the many partitions of a new group, one list is quicker than
// to ask for each. A list from a server that is behind lacks the record that absent writes first. Former owners cannot write
// after that record.
func (c *Consumer) absent(loads []*load) map[int]bool {
	if !c.start.fresh || len(loads) < fewPartitions {
		return nil
	}
	if c.output != nil { // if a record comes there later, the guard of the first batch finds it
		if m, err := c.anyMark(c.ctx); err != nil || m.Seq > 0 {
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
	for _, l := range loads {
		_, there := slices.BinarySearch(keys, lease.KeyValue(c.cfg.Group, cursorKey(l.part)))
		absent[l.part] = !there
	}
	return absent
}

// A getter returns the newest value of a key of the group.
type getter func(ctx context.Context, key string) ([]byte, error)

func (c *Consumer) hasOneCopy() bool {
	info, _, err := c.bucket.Inspect(c.ctx)
	return err == nil && info.Config.Replicas == 1 && (info.Cluster == nil || len(info.Cluster.Replicas) == 0)
}

// getOnce is a getter for a bucket with one copy. Group.Get writes each value again, because a copy may be behind.
func (c *Consumer) getOnce(ctx context.Context, key string) ([]byte, error) {
	e, err := c.bucket.Get(ctx, lease.KeyValue(c.cfg.Group, key))
	if e.Foreign {
		return c.group.Get(ctx, key) // it has the error for that
	}
	return e.Value, err
}

// recallOne reads the records of one partition. absent: it has none.
func (c *Consumer) recallOne(l *load, absent bool, get getter) {
	if l.r, l.mark, l.err = (cursor{}), 0, nil; absent {
		return
	}
	if l.r, l.err = c.read(l.part, get); l.err != nil || c.output == nil {
		return
	}
	var m mark
	if m, l.mark, l.err = c.readMark(c.ctx, l.part); l.mark == 0 { // this will be the group's first output
		return
	}
	// If the bucket has the later creation time, the stream may have been restored, and the bucket's details still apply.
	l.behind = l.r.Seq != m.Seq || l.r.Upto != m.Upto
	if l.r.Created.Before(m.Created) {
		l.behind, l.r.Hand, l.r.Open, l.r.Skipped = true, nil, nil, &skipList{}
	}
	for i, o := range m.Open {
		if j := slices.IndexFunc(l.r.Open, func(b openKey) bool { return b.Key == o.Key && b.Seqs[0] == o.Seqs[0] }); j >= 0 {
			m.Open[i].trouble = l.r.Open[j].trouble
		}
	}
	l.r.Stream, l.r.Created, l.r.newest, l.r.Retried = m.Stream, m.Created, m.newest, m.Retried
	l.r.Seq, l.r.Upto, l.r.Open, l.r.sealed = m.Seq, m.Upto, m.Open, m.sealed
	l.r.SkipChanges = m.SkipChanges
}

// read returns the cursor that the last owner of a partition has stored.
func (c *Consumer) read(part int, get getter) (cursor, error) {
	data, err := get(c.ctx, cursorKey(part))
	if err != nil || data == nil {
		return cursor{}, err
	}
	r, ok := parseCursor(data)
	if !ok {
		return r, fmt.Errorf("%w: value %s of group %s is no cursor", ErrMismatch, cursorKey(part), c.cfg.Group)
	}
	if !c.ours(r) {
		return r, fmt.Errorf("%w: group %s reads stream %s by key token %d, in %d partitions", ErrMismatch, c.cfg.Group, r.Stream, r.KeyToken, r.partitions())
	}
	return r, nil
}

// compare finds out whether the stream still has the messages that the cursors are about.
func (c *Consumer) compare(loads []*load, info *jetstream.StreamInfo) error {
	list := make([]newest, len(loads))
	for i, l := range loads {
		if r := l.r; l.err == nil {
			r.within(info, c.start)
			list[i] = r.newest
		}
	}
	kept, err := c.lookup.kept(c.ctx, info, list...)
	for i, l := range loads {
		l.kept = kept[list[i]]
	}
	return err
}

// begin adds lanes for the partitions whose cursors were read, and returns the other loads.
func (c *Consumer) begin(loads []*load, info *jetstream.StreamInfo) (rest []*load, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.created.Equal(info.Created) {
		c.reopen(info.Created)
	}
	c.lanes.top, c.sparse = max(c.lanes.top, unusedSequences(info.Config)), skipsSequences(info.Config)
	back := 0 // partitions whose cursor was beyond the stream's end
	for _, l := range loads {
		switch {
		case c.loading[l.part] != l: // the partition was given up in the meantime
			continue
		case l.err != nil:
			rest, err = append(rest, l), l.err
			continue
		}
		delete(c.loading, l.part)
		if before := l.r.upto(); c.resumeLane(l, info).top < before {
			back++
		}
	}
	if back > 0 {
		c.cfg.Logger.Warn("the stream was made anew, or has lost its end: beginning there", "stream", c.cfg.Stream, "partitions", back)
	}
	c.crowded = time.Now()
	c.hire()
	c.place()
	return rest, err
}
