package mail

import (
	"strconv"
	"time"
)

// A record is the unit that the server stores, delivers and expects an ack for: one message, or a batch.
// This type tracks one that was delivered to this process and is not yet settled, that is, acknowledged.
// Receiver.mu guards the fields.
type record struct {
	seq        uint64    // in the stream
	key        string    // its ID, or its sequence and time if it has none
	stored     time.Time // by the server's clock
	ackSubject string    // of the newest delivery
	// delivered is the server's count, which includes redeliveries while the record was still being
	// handled.
	delivered int
	busy      bool // one of its messages is held, or is unread in a batch
	// suspect is true if a process crashed while it had the record. One of its messages may be the
	// cause, so they are delivered one at a time; see solo_wait.go.
	suspect bool
	// crashedAgain is true if that process had stored the record as running, which it does only
	// after an earlier crash.
	crashedAgain bool

	single Received // its message, if batch is nil
	batch  *inBatch
}

// awaitsRedelivery reports whether rec has been returned to the server with a nak.
func (rec *record) awaitsRedelivery() bool { return rec.batch == nil && rec.single.state == failed }

// tracks reports whether rec is unsettled. It also returns false if the stream was recreated, because an
// ack would then apply to another record. The caller holds r.mu.
func (r *Receiver) tracks(rec *record) bool { return r.records[rec.seq] == rec }

// setBusy notes whether the program has, or will get, a message of rec. The caller holds r.mu.
func (r *Receiver) setBusy(rec *record, busy bool) {
	if rec.busy && !busy {
		r.wake()
	}
	rec.busy = busy
}

// settle forgets rec, and acknowledges it to the server. The caller holds r.mu.
func (r *Receiver) settle(rec *record) {
	r.setBusy(rec, false)
	if r.tracks(rec) {
		r.forget(rec)
		r.ack(rec.ackSubject, ackDone)
		// A batch keeps its entry, which says what is done if the ack is lost.
		if rec.suspect && rec.batch == nil {
			r.settledSuspects[rec.seq] = rec.stored.UnixNano()
		}
	}
}

// forget removes rec. The caller holds r.mu.
func (r *Receiver) forget(rec *record) {
	delete(r.records, rec.seq)
	if rec.batch != nil {
		r.batches--
	}
	r.wake()
}

// The bodies of JetStream acknowledgements.
const (
	ackDone     = "+ACK"
	ackProgress = "+WPI"
)

// minAckWait limits the rate of progress reports, in case somebody created a mailbox with a very short
// AckWait.
const minAckWait = 300 * time.Millisecond

// nakAfter returns the body of a nak that requests redelivery after d.
func nakAfter(d time.Duration) string {
	return `-NAK {"delay":` + strconv.FormatInt(int64(d), 10) + "}"
}

// ack sends an acknowledgement. If it is lost, the server redelivers the record.
func (r *Receiver) ack(subject, body string) {
	if err := r.sender.nc.Publish(subject, []byte(body)); err != nil {
		r.Logger.Debug("mail not acknowledged", "pid", r.PID, "err", err)
	}
}

// extendAckDeadlines periodically reports progress for the unsettled records. It also forgets returned
// records that were never redelivered, because they have expired or were deleted.
func (r *Receiver) extendAckDeadlines() {
	defer r.tick.Stop()
	for {
		select {
		case <-r.tick.C:
		case <-r.ctx.Done():
			return
		}
		r.reportProgress(time.Now())
	}
}

// reportProgress is one round of extendAckDeadlines. It publishes with r.mu held, so that a progress report
// never follows a nak, which would delay the redelivery.
func (r *Receiver) reportProgress(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return
	}
	r.noteBlockage(now)
	for _, rec := range r.records {
		switch {
		case !rec.awaitsRedelivery():
			r.ack(rec.ackSubject, ackProgress)
		case now.After(rec.single.due.Add(10 * r.ackWait)):
			r.forget(rec)
			r.seen.remove(rec.key)
		}
	}
}
