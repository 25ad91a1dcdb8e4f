package fabric

import (
	"sync/atomic"
	"time"
)

// A service that gets more requests than it can answer must not work for those who have given up, or who give up
// before it is done: otherwise it never catches up, or answers nobody while the load lasts. So a request says for
// how long its sender waits, and is dropped if too little of that is left when somebody could handle it.

// An expiry says how long the sender of a message waits. It is zero if that is not known.
type expiry struct {
	until time.Time
	whole time.Duration // from the arrival of the message
}

// expiryOf returns the expiry for a sender that waits for so many milliseconds, 0 if that is not known.
// They count from now, because the clocks of two machines are never compared. So the sender really gives up
// a little earlier.
func expiryOf(wait uint64) (e expiry) {
	if wait > 0 {
		e.whole = time.Duration(min(wait, uint64(maxWait.Milliseconds()))) * time.Millisecond
		e.until = time.Now().Add(e.whole)
	}
	return e
}

// maxWait bounds the time that a sender can give.
const maxWait = 10 * 365 * 24 * time.Hour

// Deadline returns when the sender of m stops waiting for the answer or the acknowledgement. ok is false
// if the sender did not say so. [Node.Handle], [Node.Serve] and [Node.Receive] drop a message that nobody has
// begun to handle by then. They also refuse one that has waited for most of its time, if less time is left than
// the program usually needs to answer: its sender gets [ErrInboxFull]. Both are counted in [Stats].Expired. A
// handler that has begun is not stopped. A handler that can stop half-way can use context.WithDeadline, or
// middleware.Awaited.
func (m *Message) Deadline() (deadline time.Time, ok bool) {
	if a := m.asked(); a != nil {
		deadline = a.until
	}
	return deadline, !deadline.IsZero()
}

// A pace is how long a handler usually needs for a message whose sender waits, in ns: the mean of the last
// messages, and how far they are from it. If two workers note a message at the same time, one may be left out.
type pace struct{ mean, spread atomic.Int64 }

// usual returns how long a handler needs for nearly every message.
func (p *pace) usual() time.Duration { return time.Duration(p.mean.Load() + 2*p.spread.Load()) }

// late reports whether the sender of m has stopped waiting, or will stop before a handler can be done. began is the
// time at which the handler begins, or zero if nobody waits for m.
func (p *pace) late(m *Message) (began time.Time, late bool) {
	deadline, ok := m.Deadline()
	if !ok {
		return began, false
	}
	began = time.Now()
	left := deadline.Sub(began)
	return began, left <= 0 || left < p.usual() && left < m.asked().whole/2
}

// late is pace.late for m, which was taken from q. If m is late, late counts it, and tells its sender if that still
// waits.
func (w *workers) late(q *inbox, m *Message) (began time.Time, late bool) {
	if began, late = q.pace.late(m); late {
		w.expired.Add(1)
		if until, _ := m.Deadline(); began.Before(until) {
			w.notices.add(notice{m: *m, refused: true})
		}
	}
	return began, late
}

// inTime is for m, which Receive is about to return, and whose sender waits. It returns false if m is late. Otherwise
// it notes the time, because Receive does not see when the program is done with m: the answer shows that.
func (w *workers) inTime(m *Message) bool {
	began, late := w.late(w.inbox, m)
	if a := m.asked(); !late && !began.IsZero() {
		a.after = max(1, began.Sub(a.until)+a.whole)
	}
	return !late
}

// note takes in how long a handler needed for a message: it began at the given time, and has just returned. A message
// that took very long counts for little, because it says nothing about the others.
func (p *pace) note(began time.Time) {
	if began.IsZero() {
		return
	}
	took, mean := time.Since(began), p.mean.Load()
	off := int64(min(took, max(2*p.usual(), time.Millisecond))) - mean
	p.mean.Store(mean + off/8)
	p.spread.Store(p.spread.Load() + (max(off, -off)-p.spread.Load())/4)
}
