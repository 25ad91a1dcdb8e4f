package consume

import (
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/inside"
)

// levelPendingKeys is the level from which members know open keys, loans and fewPartitions.
const levelPendingKeys = 3

// raiseLevelHint says how a fabric gets there.
const raiseLevelHint = "when no process of release 0.2.0 is left: fabric-node repair --level 3"

// recordLevel returns the level that the group's records may need. A member of release 0.2.0 ends if it gets such a record.
func (c *Consumer) recordLevel() int { return max(c.bucket.Level(), c.start.Level) }

// hasLegacyMember reports whether the group has a member of release 0.2.0.
func (c *Consumer) hasLegacyMember() bool {
	if c.start.Partitions != legacyPartitions { // such a member is refused
		return false
	}
	members, _ := inside.Host(c.node).Members.View()
	for _, p := range c.group.Members() {
		if m, ok := members.Find(string(p.PID)); ok && m.Level < levelPendingKeys {
			return true
		}
	}
	return false
}

// pendingKeyLimit returns how many keys of a partition may be open. With 1, its keys wait for each other.
//
// A member of release 0.2.0 would repeat the messages after the first open one. So there are none while it is in the group.
// With an output it could not go on at all, so there are none in a group that it may come back to.
func (c *Consumer) pendingKeyLimit() int {
	switch {
	case c.hasLegacyMember() || c.output.enabled() && c.recordLevel() < levelPendingKeys:
		return 1
	case c.output.enabled() && c.output.streamConfig().MaxMsgSize > 0:
		return max(1, min(maxPendingKeys, int(c.output.streamConfig().MaxMsgSize)/pendingKeyBytes-3))
	}
	return maxPendingKeys
}

// updatePendingKeyLimit follows the fabric's level and the releases in the group.
func (c *Consumer) updatePendingKeyLimit() {
	most := c.pendingKeyLimit()
	c.mu.Lock()
	defer c.mu.Unlock()
	if most != c.sched.maxPendingKeys {
		c.sched.setMaxPendingKeys(most)
		c.startWorker()
		c.startReaders()
	}
}

// allowsStragglers reports whether partitions may move while handlers run. A member of release 0.2.0 would not wait for them.
func (c *Consumer) allowsStragglers() bool {
	return c.recordLevel() >= levelPendingKeys && !c.hasLegacyMember()
}

// sealSuffix follows the stream's name in a record that release 0.2.0 must not go on from. That release then ends with ErrMismatch,
// because it takes the record for one of another stream.
const sealSuffix = " (level 3)"

// withSeal returns the record as it is stored. It gets the seal if a key is on loan, or if outputs are stored of a message
// after Seq. ahead is the newest message with stored outputs.
func (cur cursor) withSeal(ahead uint64) cursor {
	if ahead > cur.Seq || slices.ContainsFunc(cur.Pending, func(k pendingKey) bool { return k.Straggler != nil }) {
		cur.Stream += sealSuffix
	}
	return cur
}

// sealForBucket returns a cursor as the bucket stores it. Release 0.2.0 assumes manyPartitions and would misread every cursor
// of a group with another number, so these are sealed for as long as the fabric allows that release.
func (c *Consumer) sealForBucket(cur cursor) cursor {
	if c.start.Partitions != legacyPartitions && c.bucket.Level() < levelPendingKeys {
		cur.Stream += sealSuffix
		return cur
	}
	return cur.withSeal(0) // the cursor in the output stream accounts for the outputs
}

// awaitHandlersBeforeMove waits for the handlers that run in partitions which cannot move before these have returned. The other keys go on.
// For a member of release 0.2.0, it also waits a moment for keys that are behind the others.
func (c *Consumer) awaitHandlersBeforeMove(parts []int) {
	c.updatePendingKeyLimit()
	var list []*keyQueue
	c.mu.Lock()
	for _, q := range c.running {
		q.lastBeforeMove = q.lastBeforeMove || slices.Contains(parts, q.partition.id)
		if q.lastBeforeMove {
			list = append(list, q)
		}
	}
	c.mu.Unlock()
	began := time.Now()
	c.waitUntil(func() bool {
		if c.sched.maxPendingKeys == 1 && c.ctx.Err() == nil && time.Since(began) < requestTimeout && slices.ContainsFunc(parts, c.hasCatchingUpKey) {
			return false
		}
		return !slices.ContainsFunc(list, func(q *keyQueue) bool { return q.lastBeforeMove })
	})
}

// hasCatchingUpKey reports whether a partition has a key that is behind the others, and is catching up. The caller holds c.mu.
func (c *Consumer) hasCatchingUpKey(part int) bool {
	p := c.sched.partitions[part]
	return p != nil && !c.isLost(p) && slices.ContainsFunc(p.pendingQueues(p.highestStarted), func(q *keyQueue) bool {
		return q.firstSeq() < p.highestStarted && q.failures == 0 && !q.backingOff
	})
}
