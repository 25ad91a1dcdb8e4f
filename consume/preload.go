package consume

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// A cursor lists the unhandled messages of its pending keys only by sequence, and the readers start after them. Workers
// read such messages one by one, which takes a round trip each. So if there are many, a preload reads them with one consumer.
// It is only an optimization: whatever it misses, the workers read.
const (
	// minPreloadMessages is the number of messages from which a preload pays for its consumer.
	minPreloadMessages = 32
	// maxPreloadSpread is how many messages a preload may read for each one that it needs.
	maxPreloadSpread = 16
	// preloadTimeout limits how long workers wait for a preload, because other keys may be waiting for these workers.
	preloadTimeout = time.Second
)

// A pendingMsg is a message of a pending key that is not in memory.
type pendingMsg struct {
	seq   uint64
	queue *keyQueue
}

// startPreload starts a preload for partitions that have just been loaded, if it is worthwhile. The caller holds c.mu, and
// no worker has seen the partitions yet.
func (c *Consumer) startPreload(loaded []*partition) {
	wanted := messagesToPreload(loaded)
	if len(wanted) == 0 {
		return
	}
	done := make(chan struct{})
	var parts []int
	for _, w := range wanted {
		if p := w.queue.partition; p.preloaded == nil {
			p.preloaded, parts = done, append(parts, p.id)
		}
	}
	c.wg.Go(func() {
		defer close(done)
		if err := c.preload(wanted, c.start.Filter.subjectsOf(parts)); err != nil {
			c.cfg.Logger.Debug("cannot read the messages of waiting keys in bulk", "stream", c.cfg.Stream, "err", err)
		}
	})
}

// messagesToPreload returns the newest pending messages, as far back as they are close enough to each other, in stream order.
func messagesToPreload(loaded []*partition) (list []pendingMsg) {
	for _, p := range loaded {
		for _, q := range p.keys {
			for _, e := range q.queue {
				list = append(list, pendingMsg{e.seq, q})
			}
		}
	}
	slices.SortFunc(list, func(a, b pendingMsg) int { return cmp.Compare(a.seq, b.seq) })
	for ; len(list) >= minPreloadMessages; list = list[1:] {
		if list[len(list)-1].seq-list[0].seq < uint64(len(list))*maxPreloadSpread {
			return list
		}
	}
	return nil
}

// preload reads the range of the wanted messages, and keeps them in their queues. It stops when the buffer has no spare room.
func (c *Consumer) preload(wanted []pendingMsg, filters []string) error {
	ctx, cancel := context.WithTimeout(c.ctx, preloadTimeout)
	defer cancel()
	release, err := c.lookup.acquire(ctx)
	if err != nil {
		return err
	}
	defer release()
	first, last := wanted[0].seq, wanted[len(wanted)-1].seq
	cfg := jetstream.ConsumerConfig{OptStartSeq: first, FilterSubjects: filters}
	_, err = c.lookup.read(ctx, cfg, int(min(last-first+1, pullMessages)), func(m *Message) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		// A message that is newer than all that were read may belong to a recreated stream: see checkSameStream.
		if m.Time.After(c.tail.LastAt) || !c.sched.hasSpareRoom(m.size()) {
			return false
		}
		for ; len(wanted) > 0 && wanted[0].seq <= m.Sequence; wanted = wanted[1:] {
			if q := wanted[0].queue; wanted[0].seq == m.Sequence && q.key == m.Key && q.partition.id == c.partitionOf(m) {
				c.sched.cacheMessage(q, m)
			}
		}
		return len(wanted) > 0
	})
	return err
}

// awaitPreload waits for the preload of a work item's partition, if there is one. It returns the item's message if that
// is in memory now.
func (c *Consumer) awaitPreload(item workItem) *Message {
	done := item.queue.partition.preloaded
	if done == nil || item.redelivery {
		return nil
	}
	<-done
	c.mu.Lock()
	defer c.mu.Unlock()
	return item.queue.queue[0].msg
}
