package lock

import (
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
)

// plan returns the record that should replace w.record, and the calls of TryAcquire for which it has no slot. It does
// no I/O.
//
// It removes an entry only if its incarnation is over, or if it is this node's own and has no request. Mutual
// exclusion rests on that rule.
func (w *worker) plan(self lockrecord.Owner, b batch) (next lockrecord.Record, taken []*request) {
	missing := make(map[uint64]bool, len(b.active))
	for _, r := range b.active {
		missing[r.id] = true
	}
	next = w.record
	next.Entries = make([]lockrecord.Entry, 0, len(w.record.Entries)+len(b.active))
	for _, e := range w.record.Entries {
		switch {
		case e.Owner == self && missing[e.ID]:
			delete(missing, e.ID)
			e.Backlog = 0
		case e.PID == self.PID && e.Inc <= self.Inc: // a higher incarnation would be this process's successor
			continue
		case w.liveness.isOver(e.Owner):
			continue
		}
		next.Entries = append(next.Entries, e)
	}
	var tries []*request
	for _, r := range b.active {
		switch {
		case !missing[r.id] || !r.waiting():
		case r.try:
			tries = append(tries, r)
		case len(next.Entries) < lockrecord.MaxEntries: // otherwise the next poll tries again
			next.Name = r.name
			next.Enqueue(w.entryOf(self, r))
		}
	}
	for _, r := range tries {
		if b.backlog > 0 || !next.HasRoom(r.cfg.Limit) {
			taken = append(taken, r)
			continue
		}
		next.Name = r.name
		next.Entries = append(next.Entries, w.entryOf(self, r))
	}
	next.AssignSlots(time.Now())
	for i, e := range slices.Backward(next.Entries) {
		if e.Owner == self {
			next.Entries[i].Backlog = b.backlog
			break
		}
	}
	if len(next.Entries) == 0 {
		next.Name = ""
	}
	if waiters := next.Entries[len(next.Holders()):]; len(waiters) == 0 {
		next.Queued = 0
	} else if next.Queued == 0 {
		next.Queued = waiters[0].Since
	}
	return next, taken
}

// entryOf returns the entry with which a request joins the queue.
func (w *worker) entryOf(self lockrecord.Owner, r *request) lockrecord.Entry {
	e := lockrecord.Entry{Owner: self, ID: r.id, Limit: r.cfg.Limit, Since: max(r.made.Unix(), 0)}
	// A record that does not exist yet has no first revision to count from. The request is older than that record, so
	// its Arrival is 0. Any higher number would let all later requests overtake it.
	if first := w.record.First; first != 0 {
		arrival := w.revision
		if r.arrived {
			arrival = r.arrival
		}
		e.Arrival = max(arrival, first) - first
	}
	return e
}
