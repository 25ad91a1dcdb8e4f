package mail

import (
	"strconv"
	"time"
)

// A record is what the server stores, delivers and waits to have acknowledged: one message, or a batch of them. This
// one was delivered to this process and is not settled. Receiver.mu guards the fields.
type record struct {
	seq        uint64    // its place in the stream
	key        string    // its id, or its place if it has none
	stored     time.Time // by the server's clock
	ackSubject string    // where the newest delivery is acknowledged
	// delivered is the server's count. It also grows when the server delivers again what is still being handled.
	delivered int
	busy      bool // one of its messages is held or unread

	single Received // its message, if batch is nil
	batch  *inBatch
}

// awaitsRedelivery reports whether the server was asked to deliver rec again.
func (rec *record) awaitsRedelivery() bool { return rec.batch == nil && rec.single.state == failed }

// tracks reports whether rec is not settled. That is also false if its stream was lost: an acknowledgement would then be
// about another record. The caller holds r.mu.
func (r *Receiver) tracks(rec *record) bool { return r.records[rec.seq] == rec }

// setBusy notes whether the program has, or will get, a message of rec. The caller holds r.mu.
func (r *Receiver) setBusy(rec *record, busy bool) {
	switch {
	case busy && !rec.busy:
		r.busy++
	case !busy && rec.busy:
		r.busy--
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

// The words of JetStream's acknowledgements.
const (
	ackDone     = "+ACK"
	ackProgress = "+WPI"
)

// minAckWait bounds how often the receiver tells the server of progress, in case somebody made a mailbox
// with a short AckWait.
const minAckWait = 300 * time.Millisecond

// nakAfter asks for another delivery after d.
func nakAfter(d time.Duration) string {
	return `-NAK {"delay":` + strconv.FormatInt(int64(d), 10) + "}"
}

// ack answers the server about a delivery. If the server does not hear it, it delivers the message again.
func (r *Receiver) ack(subject, body string) {
	if err := r.sender.nc.Publish(subject, []byte(body)); err != nil {
		r.Logger.Debug("mail not acknowledged", "pid", r.PID, "err", err)
	}
}

// extendAckDeadlines tells the server that the program still works on its records. It also forgets records that were returned and
// never delivered again: they were too old, or a person removed them.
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

// reportProgress is one round of keep. It publishes with r.mu held, so that the server never hears of progress
// after it has heard that a message failed. Otherwise the server would wait longer before it delivers the
// message again.
func (r *Receiver) reportProgress(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return
	}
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
