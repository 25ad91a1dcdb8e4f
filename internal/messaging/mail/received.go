package mail

import (
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// A Delivery is one attempt to handle a durable message. If the attempt fails, another Delivery follows.
type Delivery struct {
	Received *Received
	Attempt  int // 1 for the first

	From   string // a PID, or wire.External
	Nonce  string // the sender's; empty for a plain NATS client
	ID     uint64
	Type   string
	Header nats.Header
	Data   []byte

	batch *inBatch // if set, the Delivery is a placeholder for the whole batch in the prefetch queue
}

// MaxDeliveryBatch is the most messages that one call of Options.Deliver gets.
const MaxDeliveryBatch = 16

// A Received is one message of an unsettled record. Receiver.mu guards the fields.
type Received struct {
	r         *Receiver
	rec       *record
	offset    int // where it begins in its batch
	attempt   int // how often it has been delivered
	uncounted int // how many of those deliveries do not count as attempts
	state     messageState
	postponed bool        // it is held, but its attempt has not begun; see Postpone
	charged   bool        // it is held, and its attempt counts even if it is returned; see Charge
	due       time.Time   // when it is retried, if it has failed
	dead      *deadLetter // set for the last attempt
}

// newReceived returns a message of rec that had that many attempts before the current delivery.
func newReceived(r *Receiver, rec *record, state messageState, pastAttempts int) Received {
	attempt := max(rec.delivered, pastAttempts+1)
	return Received{r: r, rec: rec, state: state, attempt: attempt, uncounted: attempt - pastAttempts - 1}
}

// RecordKey identifies the stored record of m, which the messages of a batch share. The caller
// needs no lock, but must call it before Done, after which another batch may reuse m.
func (m *Received) RecordKey() string { return m.rec.key }

// countedAttempts returns the number of attempts that count towards the limit, including the current one.
func (m *Received) countedAttempts() int { return m.attempt - m.uncounted }

// A messageState is the stage of a message; see [Receiver].
type messageState uint8

const (
	unread   messageState = iota // not delivered: in a batch, or behind an undelivered one
	held                         // delivered, or waiting for space in the inbox
	failed                       // waiting for a retry
	parked                       // waiting to be stored as a dead letter
	finished                     // handled, or stored as a dead letter
)

// setState changes the state of m, and settles its record after the last message. The caller holds r.mu.
func (m *Received) setState(next messageState) {
	before := m.state
	m.state = next
	m.r.transitions++
	switch b := m.rec.batch; {
	case b != nil:
		b.updateCounts(before, next)
	case next == finished:
		m.r.settle(m.rec)
	default:
		m.r.setBusy(m.rec, next == held)
	}
}

// Done reports that the program has handled the message or, if err is not nil, has failed to. A failed
// message is retried, or becomes a dead letter after its last attempt. Done returns errdefs.ErrClosed if
// the message has already been returned to the server. It must be called once for each Delivery.
func (m *Received) Done(err error) error {
	if err != nil {
		err = errors.New(err.Error()) // the program's Error method runs without the lock
	}
	r := m.r
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed, err != nil && r.ctx.Err() != nil: // the handler was canceled
		return errdefs.ErrClosed
	case !r.tracks(m.rec):
		m.setState(finished)
		return nil
	}
	switch next, pause := r.retryPolicy().decide(m.countedAttempts(), err); next {
	case outcomeDone:
		m.setState(finished)
	case outcomeDeadLetter:
		if b := m.rec.batch; b != nil {
			m.dead = b.deadLetter(m, m.countedAttempts())
		}
		r.queueDeadLetter(m, err.Error())
	case outcomeRetry:
		m.scheduleRetry(pause)
	}
	return nil
}

// GiveBack has the message redelivered without counting an attempt. It is for a handler that was canceled.
func (m *Received) GiveBack() {
	r := m.r
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed, r.ctx.Err() != nil: // close does it
	case !r.tracks(m.rec):
		m.setState(finished)
	default:
		m.uncounted++
		m.dead = nil
		m.scheduleRetry(redeliveryDelay)
	}
}

// Charge makes the current attempt of m count, even if the node closes before Done. It is for a
// message on which the program has panicked. isDone must report whether Done has been called for
// that attempt, after which m may be another message. It runs with the receiver's lock held.
func (r *Receiver) Charge(m *Received, isDone func() bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !isDone() {
		m.charged = true
	}
}

// isRefunded reports whether a closing node takes back the current attempt of m. The caller holds
// r.mu.
func (m *Received) isRefunded() bool { return m.state == held && !m.charged }

// scheduleRetry has m redelivered after pause: by the server, or by retryLoop if m is in a batch. The
// caller holds r.mu.
func (m *Received) scheduleRetry(pause time.Duration) {
	r := m.r
	m.setState(failed)
	m.postponed = false
	m.charged = false
	m.due = time.Now().Add(pause)
	if m.rec.batch == nil {
		r.ack(m.rec.ackSubject, nakAfter(pause))
		return
	}
	r.retries = append(r.retries, m)
	r.retrying.Set()
}
