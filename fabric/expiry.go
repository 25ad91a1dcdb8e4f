package fabric

import (
	"sync/atomic"
	"time"
)

// A service that gets more requests than it can answer must not work for those who have given up, or who give up
// before it is done: otherwise it never catches up, or answers nobody while the load lasts. So a request says for
// how long its sender waits, and is dropped if too little of that is left when somebody could handle it.

// A senderDeadline says how long the sender of a message waits. It is zero if that is not known.
type senderDeadline struct {
	deadline time.Time
	timeout  time.Duration // from the arrival of the message
}

// newSenderDeadline returns the expiry for a sender that waits for so many milliseconds, 0 if that is not known.
// They count from now, because the clocks of two machines are never compared. So the sender really gives up
// a little earlier.
func newSenderDeadline(wait uint64) (e senderDeadline) {
	if wait > 0 {
		e.timeout = time.Duration(min(wait, uint64(maxSenderTimeout.Milliseconds()))) * time.Millisecond
		e.deadline = time.Now().Add(e.timeout)
	}
	return e
}

// maxSenderTimeout bounds the time that a sender can give.
const maxSenderTimeout = 10 * 365 * 24 * time.Hour

// Deadline returns when the sender of m stops waiting for the answer or the acknowledgement. ok is false
// if the sender did not say so. [Node.Handle], [Node.Serve] and [Node.Receive] drop a message that nobody has
// begun to handle by then. They also refuse one that has waited for most of its time, if less time is left than
// the program usually needs to answer: its sender gets [ErrInboxFull]. Both are counted in [Stats].Expired. A
// handler that has begun is not stopped. A handler that can stop half-way can use context.WithDeadline, or
// middleware.Awaited.
func (m *Message) Deadline() (deadline time.Time, ok bool) {
	if rs := m.replyState(); rs != nil {
		deadline = rs.deadline
	}
	return deadline, !deadline.IsZero()
}

// A latencyEstimate is how long a handler usually needs for a message whose sender waits, in ns: the mean of the last
// messages, and how far they are from it. If two workers note a message at the same time, one may be left out.
type latencyEstimate struct{ mean, deviation atomic.Int64 }

// upperBound returns how long a handler needs for nearly every message.
func (p *latencyEstimate) upperBound() time.Duration {
	return time.Duration(p.mean.Load() + 2*p.deviation.Load())
}

// tooLate reports whether the sender of m has stopped waiting, or will stop before a handler can be done. began is the
// time at which the handler begins, or zero if nobody waits for m.
func (p *latencyEstimate) tooLate(m *Message) (began time.Time, late bool) {
	deadline, ok := m.Deadline()
	if !ok {
		return began, false
	}
	began = time.Now()
	left := deadline.Sub(began)
	return began, left <= 0 || left < p.upperBound() && left < m.replyState().timeout/2
}

// dropIfLate is pace.late for m, which was taken from q. If m is late, late counts it, and tells its sender if that still
// waits.
func (w *handlerRunner) dropIfLate(q *inbox, m *Message) (began time.Time, late bool) {
	if began, late = q.latency.tooLate(m); late {
		w.expired.Add(1)
		if until, _ := m.Deadline(); began.Before(until) {
			w.notices.add(notice{m: *m, refused: true})
		}
	}
	return began, late
}

// admitToReceive is for m, which Receive is about to return, and whose sender waits. It returns false if m is late. Otherwise
// it notes the time, because Receive does not see when the program is done with m: the answer shows that.
func (w *handlerRunner) admitToReceive(m *Message) bool {
	began, late := w.dropIfLate(w.inbox, m)
	if rs := m.replyState(); !late && !began.IsZero() {
		rs.queuedFor = max(1, began.Sub(rs.deadline)+rs.timeout)
	}
	return !late
}

// record takes in how long a handler needed for a message: it began at the given time, and has just returned. A message
// that took very long counts for little, because it says nothing about the others.
func (p *latencyEstimate) record(began time.Time) {
	if began.IsZero() {
		return
	}
	took, mean := time.Since(began), p.mean.Load()
	off := int64(min(took, max(2*p.upperBound(), time.Millisecond))) - mean
	p.mean.Store(mean + off/8)
	p.deviation.Store(p.deviation.Load() + (max(off, -off)-p.deviation.Load())/4)
}
