package mail

import (
	"errors"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// pastAttempts is what earlier processes have done with a record that is redelivered.
//
// The server's count of deliveries does not say that. It includes those to a connection that was
// dead, those to a process that still had the record, and those that a process has returned. So a
// process counts its own attempts in memory, and stores them when it closes (attempt_record.go). If
// it crashes instead, all deliveries that the stored entry does not cover count as one attempt. The
// next process stores that attempt before it makes its own, so that each further crash counts too.
//
// An outage therefore costs no attempt, and the end of a process at most one.
type pastAttempts struct {
	stored     attemptEntry
	unrecorded int  // attempts that each unfinished message had beyond the stored ones
	crashed    bool // a process has ended without returning the record
}

// newPastAttempts interprets the stored entry of a record that had that many deliveries before the
// current one. The entry is zero if there is none.
func newPastAttempts(stored attemptEntry, deliveries int) pastAttempts {
	past := pastAttempts{stored: stored, crashed: stored.Running}
	if !stored.Running && stored.uncovered(deliveries) > 0 {
		past.unrecorded = 1
		past.crashed = true
	}
	return past
}

// countingDeliveries is newPastAttempts for a process that cannot store its attempts. Only the
// server's count can then stop a message that crashes every process.
func countingDeliveries(stored attemptEntry, deliveries int) pastAttempts {
	past := newPastAttempts(stored, deliveries)
	past.unrecorded = stored.uncovered(deliveries)
	return past
}

// ofSingle returns the attempts of a record that is no batch.
func (p pastAttempts) ofSingle() int { return p.stored.Attempts + p.unrecorded }

// ofMessage returns the attempts of the message i of a batch, or that it is done.
func (p pastAttempts) ofMessage(i int) (n int, done bool) {
	n, done = p.stored.attemptsOf(i)
	return n + p.unrecorded, done
}

// running returns the entry to store before the next attempt. batch is nil for a single message.
// The messages of a batch start their attempts one by one, which storeAttempt records.
func (p pastAttempts) running(meta *nats.MsgMetadata, batch *inBatch) attemptEntry {
	delivered := int(meta.NumDelivered)
	var entry attemptEntry
	if batch == nil {
		entry = singleEntry(delivered, p.ofSingle()+1, meta.Timestamp)
	} else {
		entry = batchEntry(delivered, batch.unfinished, p.ofMessage, meta.Timestamp)
	}
	entry.Running = true
	return entry
}

// inheritAttempts returns the past of a redelivered record that is new to this process. After a
// crash, it also stores that this process has the record now.
//
// If the bucket is unreachable, attempts go uncounted, because too many attempts are better than a
// dead letter that was never tried.
func (r *Receiver) inheritAttempts(meta *nats.MsgMetadata, batch *inBatch) pastAttempts {
	deliveries := int(meta.NumDelivered) - 1
	stored, err := r.readEntry(meta)
	r.mu.Lock()
	inherited := meta.Sequence.Stream <= r.lastInherited
	r.mu.Unlock()
	switch {
	case !inherited && stored.At == 0: // the earlier deliveries were lost on their way
		return pastAttempts{}
	case isPermanentBucketError(err):
		return countingDeliveries(stored, deliveries)
	case err != nil:
		r.Logger.Warn("earlier deliveries of a message do not count: their record cannot be read", "pid", r.PID, "deliveries", deliveries, "err", err)
		return pastAttempts{crashed: true}
	}

	past := newPastAttempts(stored, deliveries)
	if !past.crashed || r.ctx.Err() != nil { // a closing process makes no attempt
		return past
	}
	switch err := r.storeRunning(meta.Sequence.Stream, past.running(meta, batch)); {
	case errors.Is(err, errReplaced): // the stored attempt may be the successor's, and still run
		return pastAttempts{}
	case errors.Is(err, kv.ErrNoLeader), errors.Is(err, kv.ErrBusy):
		// This is an outage, which must cost no attempt, and a later process can store its own. If
		// the key were always busy, crashes would go uncounted, but no cause for that is known.
		return past
	case isPermanentBucketError(err), kv.IsAPIError(err): // such as a full bucket, which may last
		return countingDeliveries(stored, deliveries)
	}
	return past
}

// IsSuspect reports whether m may have crashed an earlier process. Only the attempts of such a
// message are stored, so Postpone and Resume do nothing for any other.
func (m *Received) IsSuspect() bool { return m.rec.suspect }

// Postpone stores that m waits for other messages, and that no handler has it. A crash then costs
// it no attempt, until Resume is called. Both may wait for the bucket.
func (m *Received) Postpone() { m.setPostponed(true) }

// Resume stores that the attempt of m begins, if it was postponed.
func (m *Received) Resume() { m.setPostponed(false) }

func (m *Received) setPostponed(postponed bool) {
	if !m.IsSuspect() {
		return
	}
	r := m.r
	r.mu.Lock()
	isClosing := r.ctx.Err() != nil // close stores the entry
	if m.postponed == postponed || isClosing || !r.tracks(m.rec) {
		r.mu.Unlock()
		return
	}
	m.postponed = postponed
	entry := m.rec.runningEntry()
	r.mu.Unlock()

	_ = r.storeRunning(m.rec.seq, entry) // the message is handled anyway
}

// runningEntry returns the entry for rec while this process keeps it. The caller holds r.mu.
func (rec *record) runningEntry() attemptEntry {
	if rec.batch != nil {
		return rec.batch.entry(false)
	}
	attempts := rec.single.countedAttempts()
	if rec.single.postponed {
		attempts--
	}
	entry := singleEntry(rec.delivered, attempts, rec.stored)
	entry.Running = true
	return entry
}
