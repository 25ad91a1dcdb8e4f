package consume

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// loadAgain is how long to wait before something that could not be read is read again.
const loadAgain = time.Second

// assign is the group's OnAssign.
func (c *Consumer) assign(_ context.Context, parts []int) {
	if n := c.group.Partitions().Count(); n != c.start.Partitions {
		c.cancel(errors.Join(ErrMismatch, errors.New("the group has another number of partitions")))
		return
	}
	c.adapt()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open(parts)
}

// drop removes the lane of a partition, if there is one. The caller holds c.mu.
func (c *Consumer) drop(part int) *lane {
	l := c.lanes.remove(part)
	if l == nil {
		return nil
	}
	if l.running == 0 {
		close(l.gone)
	}
	l.record.newest = c.newest
	return l
}

// resumeLane adds the lane of a partition whose cursor was read. The caller holds c.mu.
func (c *Consumer) resumeLane(o *load, info *jetstream.StreamInfo) *lane {
	r, end := o.r, min(info.State.LastSeq, o.kept)
	r.within(info, c.start) // that is also what the record says to the next owner
	was := r
	if r.set(min(r.upto(), end), r.Open); r.Last > c.newest.Last && r.Last <= end {
		c.newest = r.newest
	}
	l := c.lanes.add(o.part, r.upto(), r.Open)
	l.record = cursor{Created: r.Created, newest: r.newest, Skips: r.Skips, Skip: r.Skip, Retried: r.Retried}
	l.gone, l.ink, l.mark, l.settled, l.written = make(chan struct{}), make(chan struct{}, 1), o.mark, r.upto(), &was
	l.token, l.rests, l.skips = o.token, map[uint64]time.Time{}, newSkipTracker(r, len(c.lanes.all))
	if r.sealed {
		l.ahead = r.upto()
	}
	l.inherit(r, info.State.LastSeq, len(c.lanes.all))
	for _, k := range r.Open {
		if k.At != nil { // its handler runs at another member, at least since now
			k.Since = cmp.Or(k.Since, time.Now())
		}
		l.keys[k.Key].attempt = attempt{since: k.Since, failure: k.Failure, stored: k.Stored, loan: k.At}
	}
	l.stored.Retried = r.Retried
	l.stored.set(was.upto(), was.Open)
	for i := range l.stored.Open {
		l.stored.Open[i].trouble = trouble{}
	}
	// A new record is stored soon, so that others see what the group consumes. So is one that is beyond the stream's end: if
	// the stream has grown until then, the next owner would begin there. ReadLag counts from a cursor that is behind.
	if r.PID == "" || r.upto() < was.upto() || o.behind || len(r.SkipChanges) > 0 || !r.Created.Equal(o.r.Created) {
		l.written, l.touched = nil, true
	}
	return l
}

// each calls f for all elements of list, for several of them at the same time.
func each[T any](list []T, f func(T)) {
	_ = kv.Each(context.Background(), len(list), func(_ context.Context, i int) error { f(list[i]); return nil })
}
