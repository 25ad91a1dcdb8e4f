package consume

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// isFinalAttempt reports whether a crash counts against m however long its handler has run.
func (c *Consumer) isFinalAttempt(m *Message) bool {
	return m.Attempt >= max(c.cfg.Attempts, 3)+extraSoloAttempts
}

// admit reports whether a message that should run alone may begin. The caller holds c.mu.
//
// Most such messages are harmless and quick, and must not wait for long. So those that are known to be slow come last, and
// hold up no other handler before their final attempt. While one is slow, the others run beside it, one after the other,
// unless they have crashed there before.
func (c *Consumer) admit(q *keyQueue, inflight inflightMsg, final bool) bool {
	taken, slow, begun := c.solo != nil, false, false
	for _, other := range c.running {
		age := time.Since(other.takenAt)
		taken = taken || other.besideSlow && age < soloTimeout
		begun = begun || other.besideSlow && age < pollInterval
		slow = slow || (other.besideSlow || other == c.solo) && other.inflight.Running && (age >= soloPause || other.inflight.Slow)
	}
	if !inflight.Slow {
		c.lastFastRequest = time.Now()
	}
	switch {
	case inflight.Slow && (taken || time.Since(c.lastFastRequest) < soloPause):
		return false
	case inflight.Slow && !final:
		q.besideSlow = true
	case !taken:
		c.solo, c.othersPaused = q, true
		return true
	default:
		q.besideSlow = slow && !begun && !inflight.BesideSlow && !c.othersPaused && (c.solo == nil || !c.solo.inflight.Alone)
	}
	return q.besideSlow
}

// isolate waits for the handlers that have just begun, and notes that m, the first message of s, runs alone. The caller must
// call end when the handler has returned.
func (c *Consumer) isolate(q *keyQueue, m *Message) (end func()) {
	for c.ctx.Err() == nil && !c.tryMarkAlone(q) {
		pause.For(c.ctx, time.Millisecond)
	}
	c.saveInflight(q.partition, true)
	long, last := soloTimeout, c.isFinalAttempt(m)
	if last {
		long = finalSoloTimeout
	}
	running, returned := context.WithCancel(c.ctx)
	c.wg.Go(func() {
		pause.For(running, soloPause)
		c.resumeOthers(q, last, true)
		pause.For(running, long)
		c.resumeOthers(q, false, false)
	})
	return returned
}

// tryMarkAlone reports whether all handlers but that of s have been running for long. Then it marks the message of s as alone.
func (c *Consumer) tryMarkAlone(q *keyQueue) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, other := range c.running {
		if other != q && time.Since(other.takenAt) < soloPause {
			return false
		}
	}
	q.inflight.Alone = true
	return true
}

// resumeOthers lets other handlers begin, when the record has stopped saying that the message of s is alone. With alone, the record
// goes on saying so while its handler runs. With solo, other messages that must run alone still wait.
func (c *Consumer) resumeOthers(q *keyQueue, alone, solo bool) {
	c.mu.Lock()
	q.inflight.Alone = q.inflight.Alone && alone
	c.mu.Unlock()
	c.saveInflight(q.partition, false)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.othersPaused = false; !solo {
		c.solo = nil
	}
	c.startWorker()
}
