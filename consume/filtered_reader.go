package consume

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// refilterReaders stops all readers if the member has gained or lost partitions of a partitioned stream. The filters of a
// consumer are fixed, and each reader has those of all the member's partitions, so that it can serve any of them. The
// caller holds c.mu.
func (c *Consumer) refilterReaders() {
	if !c.start.Filter.Partitioned() {
		return
	}
	var held []int
	for part, p := range c.sched.partitions {
		if p != nil {
			held = append(held, part)
		}
	}
	if slices.Equal(held, c.filteredPartitions) {
		return
	}
	c.filteredPartitions = held
	for _, r := range slices.Clone(c.sched.readers) {
		c.sched.stopReader(r)
	}
}

// followIdle returns the callback with which a filtered reader moves on while the stream gets only messages for others.
// Otherwise its cursors would stay behind, and look like a loss once the stream has deleted these messages.
//
// The callback learns up to which sequence the consumer has nothing left to deliver. The reader moves only to a message whose
// timestamp is known too, because a cursor needs that to detect that the stream has lost its end.
func (c *Consumer) followIdle(ctx context.Context, r *streamReader, created time.Time) func(passed uint64) {
	var target consumerecord.StreamTail
	return func(passed uint64) {
		c.mu.Lock()
		pos := r.pos
		c.mu.Unlock()
		if passed <= pos {
			return
		}
		if target.Last <= pos {
			info, err := c.checker.checkedInfo(ctx)
			if err != nil || !info.Created.Equal(created) {
				return // the next heartbeat retries
			}
			target = consumerecord.StreamTail{Last: info.State.LastSeq, LastAt: info.State.LastTime.UTC()}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if !r.stopped && r.pos < target.Last && target.Last <= passed {
			c.tail.Observe(target.Last, target.LastAt)
			c.sched.advanceReader(r, target.Last)
			c.wakeUp()
		}
	}
}

// A trimWatch detects that the stream has deleted messages from its front which a filtered reader had not reached. Such a
// reader sees gaps all the time, and jumps over deleted messages without noticing. So the first sequence of the stream is
// compared with where the partitions were before the previous comparison.
type trimWatch struct {
	floor     uint64 // the lowest position of a partition before the previous comparison, or since it was loaded
	nextFloor uint64 // the same for the comparison in progress
}

func newTrimWatch() trimWatch { return trimWatch{math.MaxUint64, math.MaxUint64} }

// notePosition includes the position of a partition that has just been loaded.
func (w *trimWatch) notePosition(pos uint64) {
	w.floor, w.nextFloor = min(w.floor, pos), min(w.nextFloor, pos)
}

// checkFilteredStream counts the messages that may have been lost. It runs every second.
func (c *Consumer) checkFilteredStream() {
	c.mu.Lock()
	c.trim.nextFloor = math.MaxUint64
	for _, p := range c.sched.partitions {
		if p != nil {
			c.trim.nextFloor = min(c.trim.nextFloor, p.pos())
		}
	}
	c.mu.Unlock()
	info, err := c.checker.checkedInfo(c.ctx)
	if err != nil {
		return // the readers log such errors
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isCurrentStream(info) {
		return
	}
	deleted, known := max(info.State.FirstSeq, 1)-1, max(c.trim.floor, c.sched.highestRead)
	if deleted > known {
		c.stats.PossiblyLost += deleted - known
		c.sched.highestRead = deleted
	}
	c.trim.floor = c.trim.nextFloor
}
