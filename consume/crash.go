package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// careful is how many messages of a group are noted after a crash, at most, before their handlers begin.
	careful = 1 << 16
	// A message that may have ended its process runs alone in its last attempt. No other handler begins for quietFor,
	// and no other such attempt for soloFor.
	quietFor = time.Second
	soloFor  = 10 * time.Second
	// A crash after quietFor may be another message's fault, so the message gets further attempts. Then a crash counts
	// for lastSoloFor.
	further     = 3
	lastSoloFor = 10 * time.Minute
)

// A hand is a message that was at a handler when the record was stored, or when a process crashed.
type hand struct {
	Seq     uint64    `json:"seq"`
	Running bool      `json:"running,omitempty"`
	Crashes int       `json:"crashes,omitempty"` // how many processes have ended with the message at a handler
	Key     string    `json:"key,omitempty"`     // for people, if it has crashes
	Since   time.Time `json:"since,omitzero"`    // the same: when the first crash was found
	Alone   bool      `json:"alone,omitempty"`   // it runs alone, or did so in the last crash
	// Doubt: nobody knows whether the message was at a handler in the crash before. If it is in the next one, both count.
	Doubt  bool `json:"doubt,omitempty"`
	Beside bool `json:"beside,omitempty"` // it should run alone, and runs beside a slow one, or did so in a crash
	Slow   bool `json:"slow,omitempty"`   // its handler has run for quietFor without a crash
}

// crashes is what a lane knows about the crashes of its former owners. The record is stored once a second, so it seldom
// names the message that ends a process for the first time. Therefore the next owner notes each message in the record before
// its handler begins, until it has passed the messages that the former owner may have had.
type crashes struct {
	begun    bool            // a handler has begun, or did at an owner that crashed
	suspects map[uint64]hand // by sequence
	doubt    uint64          // messages up to this sequence are noted
	notes    int             // but only that many more
}

// inherit takes over what a record says. last is the end of the stream.
func (k *crashes) inherit(r cursor, last uint64, partitions int) {
	if k.begun = r.Busy; r.Busy {
		k.doubt, k.notes = last, careful/partitions
	}
	list := slices.Clone(r.Hand)
	slices.SortStableFunc(list, func(a, b hand) int { return cmp.Compare(b.Crashes, a.Crashes) })
	for _, h := range list[:min(len(list), maxOpen)] {
		if h.Crashes >= 0 {
			k.suspect(h)
		}
	}
}

// suspect notes a message that was in a crash. If its handler was running, there has been another crash.
func (k *crashes) suspect(h hand) {
	if h.Running && h.Doubt {
		h.Crashes++
	}
	if h.Running {
		h.Crashes, h.Running, h.Doubt, h.Since = h.Crashes+1, false, false, cmp.Or(h.Since, time.Now().UTC())
	}
	if k.suspects == nil {
		k.suspects = map[uint64]hand{}
	}
	k.suspects[h.Seq] = h
}

// hands returns the messages after seq that are at a handler, or were in a crash.
func (l *lane) hands(seq uint64) (list []hand) {
	maps.DeleteFunc(l.suspects, func(at uint64, _ hand) bool { return at <= seq })
	for _, s := range l.aside {
		if s.hand.Running {
			s.hand.Slow = s.hand.Slow || !s.called.IsZero() && time.Since(s.called) >= quietFor
			list = append(list, s.hand)
		}
	}
	for at, h := range l.suspects {
		if !slices.ContainsFunc(list, func(o hand) bool { return o.Seq == at }) {
			list = append(list, h)
		}
	}
	slices.SortFunc(list, func(a, b hand) int { return cmp.Compare(a.Seq, b.Seq) })
	return list
}

// A plan says how a message is tried.
type plan struct {
	wait  bool  // not now
	skip  error // not at all, for this reason
	note  bool  // the record must be stored before the handler begins
	solo  bool  // the message runs alone
	tries int   // how often its handler has failed
}

// judge decides about the next attempt at a message that has failed tries times. attempts is Config.Attempts. A crash is an
// attempt, but only a crash of a message that ran alone can be its last one.
func (k *crashes) judge(seq uint64, tries, attempts int) (plan, hand) {
	h := k.suspects[seq]
	p := plan{tries: tries, solo: h.Crashes > 0 && attempts > 0 && tries+h.Crashes+1 >= attempts}
	if p.solo && h.Alone {
		p.skip = ErrCrashed
	}
	h.Seq, h.Running, h.Alone, h.Doubt = seq, true, false, seq <= k.doubt && k.notes > 0 && h.Crashes == 0
	p.note = !k.begun || h.Doubt || h.Crashes > 0
	return p, h
}

// prepare decides how the message of a job is tried, and fills in its fields. If the handler is to be called, cancel ends its
// context from now on.
func (c *Consumer) prepare(j job, m *Message, cancel context.CancelCauseFunc) plan {
	s, l := j.s, j.s.l
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.began.Sub(l.looked) > trustFor || j.m == nil {
		if c.lost(l) { // OnRevoke will be called
			return plan{wait: true}
		}
		l.looked = s.began
	}
	if l.lost || c.lent[s.key] || c.ctx.Err() != nil {
		return plan{wait: true}
	}
	m.Attempt, m.Token, m.outputs = 1, l.token, nil
	if j.fatal {
		return plan{skip: ErrCrashed}
	} else if j.again {
		s.cancel = cancel
		return plan{}
	}
	s.stored = m.Time
	noted := l.written != nil && l.written.Busy                                              // otherwise another worker may be storing the first record
	if noted && l.begun && s.tries+len(l.suspects)+len(c.requests) == 0 && j.seq > l.doubt { // there is nothing to decide
		s.cancel, s.hand.Seq, s.hand.Running = cancel, j.seq, true
		return plan{}
	}
	p, h := l.judge(j.seq, s.tries, c.cfg.Attempts)
	m.Attempt = s.tries + h.Crashes + 1
	switch {
	case c.toSkip(m):
		p.skip = ErrSkipped
		if s.failure != "" {
			p.skip = fmt.Errorf("%w: %s", ErrSkipped, s.failure)
		}
	case c.cfg.Attempts > 0 && s.tries >= c.cfg.Attempts:
		p.skip = errors.New(s.failure)
	}
	if p.skip != nil {
		m.Attempt--
		return p
	}
	if p.solo && !c.admit(s, h, c.final(m)) {
		return plan{wait: true}
	}
	p.solo, h.Beside = p.solo && !s.beside, h.Beside || s.beside
	if h.Doubt {
		l.notes--
	} else if h.Crashes > 0 {
		h.Key = clip(s.key, maxFailure/2)
	}
	p.note = p.note || !noted
	s.cancel, s.hand, l.begun = cancel, h, true
	return p
}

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

// note stores the record of a lane, so that its next owner knows which handlers ran. tell: the process may be about to
// end, so people should see that now.
func (c *Consumer) note(l *lane, tell bool) {
	ctx, cancel := context.WithTimeout(c.ctx, askFor)
	defer cancel()
	if err := c.saveLane(ctx, l); err != nil {
		c.warn("progress not stored", err)
	}
	if tell {
		c.report(ctx)
	}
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
