package consume

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// final reports whether a crash counts against m however long its handler has run.
func (c *Consumer) final(m *Message) bool { return m.Attempt >= max(c.cfg.Attempts, 3)+further }

// admit reports whether a message that should run alone may begin. The caller holds c.mu.
//
// Most such messages are harmless and quick, and must not wait for long. So those that are known to be slow come last, and
// hold up no other handler before their final attempt. While one is slow, the others run beside it, one after the other,
// unless they have crashed there before.
func (c *Consumer) admit(s *strand, h hand, final bool) bool {
	taken, slow, begun := c.solo != nil, false, false
	for _, o := range c.busy {
		age := time.Since(o.began)
		taken = taken || o.beside && age < soloFor
		begun = begun || o.beside && age < lookEvery
		slow = slow || (o.beside || o == c.solo) && o.hand.Running && (age >= quietFor || o.hand.Slow)
	}
	if !h.Slow {
		c.crowded = time.Now()
	}
	switch {
	case h.Slow && (taken || time.Since(c.crowded) < quietFor):
		return false
	case h.Slow && !final:
		s.beside = true
	case !taken:
		c.solo, c.quiet = s, true
		return true
	default:
		s.beside = slow && !begun && !h.Beside && !c.quiet && (c.solo == nil || !c.solo.hand.Alone)
	}
	return s.beside
}

// isolate waits for the handlers that have just begun, and notes that m, the first message of s, runs alone. The caller must
// call end when the handler has returned.
func (c *Consumer) isolate(s *strand, m *Message) (end func()) {
	for c.ctx.Err() == nil && !c.calm(s) {
		pause.For(c.ctx, time.Millisecond)
	}
	c.note(s.l, true)
	long, last := soloFor, c.final(m)
	if last {
		long = lastSoloFor
	}
	running, returned := context.WithCancel(c.ctx)
	c.wg.Go(func() {
		pause.For(running, quietFor)
		c.resume(s, last, true)
		pause.For(running, long)
		c.resume(s, false, false)
	})
	return returned
}

// calm reports whether all handlers but that of s have been running for long. Then it marks the message of s as alone.
func (c *Consumer) calm(s *strand) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.busy {
		if o != s && time.Since(o.began) < quietFor {
			return false
		}
	}
	s.hand.Alone = true
	return true
}

// resume lets other handlers begin, when the record has stopped saying that the message of s is alone. With alone, the record
// goes on saying so while its handler runs. With solo, other messages that must run alone still wait.
func (c *Consumer) resume(s *strand, alone, solo bool) {
	c.mu.Lock()
	s.hand.Alone = s.hand.Alone && alone
	c.mu.Unlock()
	c.note(s.l, false)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.quiet = false; !solo {
		c.solo = nil
	}
	c.hire()
}
