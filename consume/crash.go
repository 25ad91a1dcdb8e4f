package consume

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"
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
