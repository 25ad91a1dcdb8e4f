package consume

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"
)

const (
	// maxTrackedAfterCrash is how many messages of a group are noted after a crash, at most, before their handlers begin.
	maxTrackedAfterCrash = 1 << 16
	// A message that may have ended its process runs alone in its last attempt. No other handler begins for quietFor,
	// and no other such attempt for soloFor.
	soloPause   = time.Second
	soloTimeout = 10 * time.Second
	// A crash after quietFor may be another message's fault, so the message gets further attempts. Then a crash counts
	// for lastSoloFor.
	extraSoloAttempts = 3
	finalSoloTimeout  = 10 * time.Minute
)

// An inflightMsg is a message that was at a handler when the record was stored, or when a process crashed.
type inflightMsg struct {
	Seq     uint64    `json:"seq"`
	Running bool      `json:"running,omitempty"`
	Crashes int       `json:"crashes,omitempty"` // how many processes have ended with the message at a handler
	Key     string    `json:"key,omitempty"`     // for people, if it has crashes
	Since   time.Time `json:"since,omitzero"`    // the same: when the first crash was found
	Alone   bool      `json:"alone,omitempty"`   // it runs alone, or did so in the last crash
	// Doubt: nobody knows whether the message was at a handler in the crash before. If it is in the next one, both count.
	MaybeEarlier bool `json:"doubt,omitempty"`
	BesideSlow   bool `json:"beside,omitempty"` // it should run alone, and runs beside a slow one, or did so in a crash
	Slow         bool `json:"slow,omitempty"`   // its handler has run for quietFor without a crash
}

// crashTracker is what a lane knows about the crashes of its former owners. The record is stored once a second, so it seldom
// names the message that ends a process for the first time. Therefore the next owner notes each message in the record before
// its handler begins, until it has passed the messages that the former owner may have had.
type crashTracker struct {
	handlerStarted bool                   // a handler has begun, or did at an owner that crashed
	suspects       map[uint64]inflightMsg // by sequence
	trackUpTo      uint64                 // messages up to this sequence are noted
	trackBudget    int                    // but only that many more
}

// inherit takes over what a record says. last is the end of the stream.
func (t *crashTracker) inherit(cur cursor, last uint64, partitions int) {
	t.handlerStarted = cur.Busy
	if cur.Busy {
		t.trackUpTo, t.trackBudget = last, maxTrackedAfterCrash/partitions
	}
	list := slices.Clone(cur.Inflight)
	slices.SortStableFunc(list, func(a, b inflightMsg) int { return cmp.Compare(b.Crashes, a.Crashes) })
	for _, inflight := range list[:min(len(list), maxPendingKeys)] {
		if inflight.Crashes >= 0 {
			t.addSuspect(inflight)
		}
	}
}

// addSuspect notes a message that was in a crash. If its handler was running, there has been another crash.
func (t *crashTracker) addSuspect(inflight inflightMsg) {
	if inflight.Running && inflight.MaybeEarlier {
		inflight.Crashes++
	}
	if inflight.Running {
		inflight.Crashes, inflight.Running, inflight.MaybeEarlier, inflight.Since = inflight.Crashes+1, false, false, cmp.Or(inflight.Since, time.Now().UTC())
	}
	if t.suspects == nil {
		t.suspects = map[uint64]inflightMsg{}
	}
	t.suspects[inflight.Seq] = inflight
}

// inflightMsgs returns the messages after seq that are at a handler, or were in a crash.
func (p *partition) inflightMsgs(seq uint64) (list []inflightMsg) {
	maps.DeleteFunc(p.suspects, func(at uint64, _ inflightMsg) bool { return at <= seq })
	for _, q := range p.notReady {
		if q.inflight.Running {
			q.inflight.Slow = q.inflight.Slow || !q.calledAt.IsZero() && time.Since(q.calledAt) >= soloPause
			list = append(list, q.inflight)
		}
	}
	for at, inflight := range p.suspects {
		if !slices.ContainsFunc(list, func(o inflightMsg) bool { return o.Seq == at }) {
			list = append(list, inflight)
		}
	}
	slices.SortFunc(list, func(a, b inflightMsg) int { return cmp.Compare(a.Seq, b.Seq) })
	return list
}

// planAttempt decides about the next attempt at a message that has failed tries times. attempts is Config.Attempts. A crash is an
// attempt, but only a crash of a message that ran alone can be its last one.
func (t *crashTracker) planAttempt(seq uint64, tries, attempts int) (attemptPlan, inflightMsg) {
	inflight := t.suspects[seq]
	plan := attemptPlan{failures: tries, solo: inflight.Crashes > 0 && attempts > 0 && tries+inflight.Crashes+1 >= attempts}
	if plan.solo && inflight.Alone {
		plan.skip = ErrCrashed
	}
	inflight.Seq, inflight.Running, inflight.Alone, inflight.MaybeEarlier = seq, true, false, seq <= t.trackUpTo && t.trackBudget > 0 && inflight.Crashes == 0
	plan.saveFirst = !t.handlerStarted || inflight.MaybeEarlier || inflight.Crashes > 0
	return plan, inflight
}

// saveInflight stores the record of a lane, so that its next owner knows which handlers ran. tell: the process may be about to
// end, so people should see that now.
func (c *Consumer) saveInflight(p *partition, tell bool) {
	ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
	defer cancel()
	if err := c.saveCursor(ctx, p); err != nil {
		c.warn("progress not stored", err)
	}
	if tell {
		c.storeReport(ctx)
	}
}
