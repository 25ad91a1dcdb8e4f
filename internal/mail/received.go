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

// AtOnce is how many messages are handed out at once at most.
const AtOnce = 16

// A Received is a durable message of a record that is not settled. Receiver.mu guards the fields.
type Received struct {
	r       *Receiver
	rec     *record
	at      int // where it begins in its batch
	attempt int // how often it was handed out
	spared  int // how many times it was handed out without an attempt to handle it
	state   state
	due     time.Time   // when it comes again, if it has failed
	dead    *deadLetter // of the last attempt
}

// tries returns how many attempts there were to handle m, this one included.
func (m *Received) tries() int { return m.attempt - m.spared }

// A state says how far a message is.
type state uint8

const (
	unread   state = iota // it is in a batch, and was never handed out
	held                  // it was handed out, or waits for room
	failed                // it comes again
	parked                // it is on its way to the dead letters
	finished              // it is done, or stored as a dead letter
)

// become changes the state of m, and settles its record after the last message. The caller holds r.mu.
func (m *Received) become(next state) {
	before := m.state
	m.state = next
	switch b := m.rec.batch; {
	case b != nil:
		b.changed(before, next)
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
	case !r.has(m.rec):
		m.become(finished)
		return nil
	}
	switch fate, pause := r.attempts().after(m.tries(), err); fate {
	case finish:
		m.become(finished)
	case park:
		if b := m.rec.batch; b != nil {
			m.dead = b.deadLetter(m, m.tries())
		}
		r.parkLocked(m, err.Error())
	case tryMore:
		m.again(pause)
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
	case !r.has(m.rec):
		m.become(finished)
	default:
		m.spared++
		m.dead = nil
		m.again(handOver)
	}
}

// again has m come once more after a pause. The server delivers it again, unless it is in a batch: then retry hands it
// out. The caller holds r.mu.
func (m *Received) again(pause time.Duration) {
	r := m.r
	m.become(failed)
	m.due = time.Now().Add(pause)
	if m.rec.batch == nil {
		r.ack(m.rec.ack, ackAgain(pause))
		return
	}
	r.retries = append(r.retries, m)
	r.retrying.Set()
}
