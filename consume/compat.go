package consume

import (
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/inside"
)

// levelOpen is the level from which members know open keys, loans and fewPartitions.
const levelOpen = 3

// raiseHint says how a fabric gets there.
const raiseHint = "when no process of release 0.2.0 is left: fabric-node repair --level 3"

// level returns the level that the group's records may need. A member of release 0.2.0 ends if it gets such a record.
func (c *Consumer) level() int { return max(c.bucket.Level(), c.start.Level) }

// hasOld reports whether the group has a member of release 0.2.0.
func (c *Consumer) hasOld() bool {
	if c.start.Partitions != manyPartitions { // such a member is refused
		return false
	}
	members, _ := inside.Host(c.node).Members.View()
	for _, p := range c.group.Members() {
		if m, ok := members.Find(string(p.PID)); ok && m.Level < levelOpen {
			return true
		}
	}
	return false
}

// mostOpen returns how many keys of a partition may be open. With 1, its keys wait for each other.
//
// A member of release 0.2.0 would repeat the messages after the first open one. So there are none while it is in the group.
// With an output it could not go on at all, so there are none in a group that it may come back to.
func (c *Consumer) mostOpen() int {
	switch {
	case c.hasOld() || c.output != nil && c.level() < levelOpen:
		return 1
	case c.output != nil && c.output.CachedInfo().Config.MaxMsgSize > 0:
		return max(1, min(maxOpen, int(c.output.CachedInfo().Config.MaxMsgSize)/openSize-3))
	}
	return maxOpen
}

// adapt follows the fabric's level and the releases in the group.
func (c *Consumer) adapt() {
	most := c.mostOpen()
	c.mu.Lock()
	defer c.mu.Unlock()
	if most != c.lanes.most {
		c.lanes.allow(most)
		c.hire()
		c.place()
	}
}

// mayLend reports whether partitions may move while handlers run. A member of release 0.2.0 would not wait for them.
func (c *Consumer) mayLend() bool { return c.level() >= levelOpen && !c.hasOld() }

// seal follows the stream's name in a record that release 0.2.0 must not go on from. That release then ends with ErrMismatch,
// because it takes the record for one of another stream.
const seal = " (level 3)"

// toStore returns the record as it is stored. It gets the seal if a key is on loan, or if outputs are stored of a message
// after Seq. ahead is the newest message with stored outputs.
func (r cursor) toStore(ahead uint64) cursor {
	if ahead > r.Seq || slices.ContainsFunc(r.Open, func(o openKey) bool { return o.At != nil }) {
		r.Stream += seal
	}
	return r
}

// sealForBucket returns a cursor as the bucket stores it. Release 0.2.0 assumes manyPartitions and would misread every cursor
// of a group with another number, so these are sealed for as long as the fabric allows that release.
func (c *Consumer) sealForBucket(r cursor) cursor {
	if c.start.Partitions != manyPartitions && c.bucket.Level() < levelOpen {
		r.Stream += seal
		return r
	}
	return r.toStore(0) // the cursor in the output stream accounts for the outputs
}

// linger waits for the handlers that run in partitions which cannot move before these have returned. The other keys go on.
// For a member of release 0.2.0, it also waits a moment for keys that are behind the others.
func (c *Consumer) linger(parts []int) {
	c.adapt()
	var list []*strand
	c.mu.Lock()
	for _, s := range c.busy {
		if s.last = s.last || slices.Contains(parts, s.l.part); s.last {
			list = append(list, s)
		}
	}
	c.mu.Unlock()
	began := time.Now()
	c.await(func() bool {
		if c.lanes.most == 1 && c.ctx.Err() == nil && time.Since(began) < askFor && slices.ContainsFunc(parts, c.hasHole) {
			return false
		}
		return !slices.ContainsFunc(list, func(s *strand) bool { return s.last })
	})
}

// hasHole reports whether a partition has a key that is behind the others, and is catching up. The caller holds c.mu.
func (c *Consumer) hasHole(part int) bool {
	l := c.lanes.all[part]
	return l != nil && !c.lost(l) && slices.ContainsFunc(l.open(l.top), func(s *strand) bool {
		return s.first() < l.top && s.tries == 0 && !s.resting
	})
}
