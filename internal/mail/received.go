package mail

import (
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// A Delivery is a durable message as it is handed out. If it fails, another Delivery follows.
type Delivery struct {
	Received *Received
	Attempt  int // 1 for the first

	From   string // a PID, or wire.External
	Nonce  string // the sender's; empty for a plain NATS client
	ID     uint64
	Type   string
	Header nats.Header
	Data   []byte

	batch *inBatch // if it is set, the Delivery stands for all messages of the batch, and has not been handed out
}

// MaxDeliveryBatch is how many messages are handed out at once at most.
const MaxDeliveryBatch = 16

// A Received is a durable message of a record that is not settled. Receiver.mu guards the fields.
type Received struct {
	r         *Receiver
	rec       *record
	offset    int // where it begins in its batch
	attempt   int // how often it was handed out
	uncounted int // how many times it was handed out without an attempt to handle it
	state     messageState
	due       time.Time   // when it comes again, if it has failed
	dead      *deadLetter // of the last attempt
}

// countedAttempts returns how many attempts there were to handle m, this one included.
func (m *Received) countedAttempts() int { return m.attempt - m.uncounted }

// A messageState says how far a message is.
type messageState uint8

const (
	unread   messageState = iota // it is in a batch, and was never handed out
	held                         // it was handed out, or waits for room
	failed                       // it comes again
	parked                       // it is on its way to the dead letters
	finished                     // it is done, or stored as a dead letter
)

// setState changes the state of m, and settles its record after the last message. The caller holds r.mu.
func (m *Received) setState(next messageState) {
	before := m.state
	m.state = next
	switch b := m.rec.batch; {
	case b != nil:
		b.updateCounts(before, next)
	case next == finished:
		m.r.settle(m.rec)
	default:
		m.r.setBusy(m.rec, next == held)
	}
}

// Done says that the program has handled the message or, if err is not nil, that it has failed to. A message
// that failed comes again, or becomes a dead letter if this was the last attempt. Done returns
// errdefs.ErrClosed if the message was given back already. It must be called once for each Delivery.
func (m *Received) Done(err error) error {
	if err != nil {
		err = errors.New(err.Error()) // the program's Error method runs without the lock
	}
	r := m.r
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed, err != nil && r.ctx.Err() != nil: // the handler was told to end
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

// GiveBack has the message come again, because the program was told to end before it had handled the message.
// Giving a message back uses up no attempt.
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

// scheduleRetry has m come once more after a pause. The server delivers it again, unless it is in a batch: then retry hands it
// out. The caller holds r.mu.
func (m *Received) scheduleRetry(pause time.Duration) {
	r := m.r
	m.setState(failed)
	m.due = time.Now().Add(pause)
	if m.rec.batch == nil {
		r.ack(m.rec.ackSubject, nakAfter(pause))
		return
	}
	r.retries = append(r.retries, m)
	r.retrying.Set()
}
