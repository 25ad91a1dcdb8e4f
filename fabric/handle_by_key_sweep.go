package fabric

import (
	"context"
	"slices"
	"time"
)

// minSweepInterval is the shortest time between two sweeps, each of which reads the whole backlog.
const minSweepInterval = 250 * time.Millisecond

// awaitRoom waits until the full backlog may have shrunk, or until ctx ends. A worker checks a
// message's deadline only when its key is free. So without a sweep, the expired requests behind one
// hung call would occupy the backlog forever.
func (k *keyQueues) awaitRoom(ctx context.Context) {
	var sweepDue <-chan time.Time
	if delay, ok := k.sweepDelay(); ok {
		timer := time.NewTimer(delay)
		defer timer.Stop()
		sweepDue = timer.C
	}

	select {
	case <-sweepDue:
		k.sweep()
	case <-k.shrunk:
	case <-ctx.Done():
	}
}

// sweepDelay returns the time until the next sweep. ok is false if no waiting message can expire.
func (k *keyQueues) sweepDelay() (delay time.Duration, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.earliestDeadline.IsZero() {
		return 0, false
	}
	return max(time.Until(k.earliestDeadline), time.Until(k.lastSweep.Add(minSweepInterval))), true
}

// sweep drops the waiting messages whose deadline has passed, as dropIfLate would at their turn.
// Durable messages have no deadline.
func (k *keyQueues) sweep() {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	k.lastSweep = now
	k.earliestDeadline = time.Time{}

	for key, queue := range k.waiting {
		k.waiting[key] = slices.DeleteFunc(queue, func(m *Message) bool {
			if deadline, ok := m.Deadline(); !ok || now.Before(deadline) {
				k.trackDeadline(m)
				return false
			}
			k.recordSwept(key, m)
			return true
		})
	}
}

// trackDeadline updates earliestDeadline for m, which waits for its key. The caller holds k.mu.
func (k *keyQueues) trackDeadline(m *Message) {
	deadline, ok := m.Deadline()
	if ok && (k.earliestDeadline.IsZero() || deadline.Before(k.earliestDeadline)) {
		k.earliestDeadline = deadline
	}
}

// recordSwept accounts for m, which no longer waits for key. The caller holds k.mu.
func (k *keyQueues) recordSwept(key string, m *Message) {
	k.bytes -= m.footprint()
	k.inbox.handling.Add(-1)
	k.workers.expired.Add(1)

	if deadline, ok := directRequestDeadline(m); ok && len(k.sweptDeadlines[key]) < minStaleRequests {
		k.sweptDeadlines[key] = append(k.sweptDeadlines[key], deadline)
	}
}
