package pipe

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// Operations by which a program answers an event.
const (
	opReply   = "reply"   // answers a request
	opDone    = "done"    // answers a durable message, or one of a stream
	opStopped = "stopped" // answers a stop
)

// A role is something that the program takes part in, such as an election or a group.
type role struct{ kind, name string }

// Kinds of roles.
const (
	roleElection = "election"
	roleGroup    = "group"
	roleTopic    = "topic"
	roleService  = "service"
	roleStream   = "stream group"
	roleWatch    = "watch"
)

// A grant is an index that the program holds in a role. The leadership of an election is its index 0.
// The key of a message of a stream has the number of the message's event as its index.
type grant struct {
	role
	index int
}

// A lifetime says for how long it is certain that nobody else holds a grant. A [lease.Hold] is one.
type lifetime interface{ Left() time.Duration }

// A debt is an event that awaits an answer.
type debt struct {
	re      uint64          // the event's number; 0 if the program was not asked
	answer  string          // the operation that settles it
	grants  []grant         // for a stop, or a message of a stream: the grants that the answer gives back
	message *fabric.Message // for a request or durable message: the message
	settled chan struct{}   // closed when it is settled

	// For a message of a stream: the program has answered, and with which error. Read them only after settled.
	done    bool
	failure error
	crashed bool // the program has ended with it, unasked
}

// A ledger records what the program behind a pipe has been given and has not given back, which events await
// its answer, and which of its lines await a result. It only keeps the books: its owner acts on them.
type ledger struct {
	gone    bool            // the program has ended, or can no longer write lines
	leaving bool            // the program was told to end
	last    uint64          // the last number of an event that awaits an answer
	ids     map[string]bool // the ids of the lines that await a result
	owed    map[uint64]*debt
	held    map[grant]lifetime
}

func newLedger() *ledger {
	return &ledger{ids: map[string]bool{}, owed: map[uint64]*debt{}, held: map[grant]lifetime{}}
}

// begin notes that the line with this id awaits a result. It does nothing if id is empty.
func (l *ledger) begin(id string) error {
	if id == "" {
		return nil
	}
	if l.ids[id] {
		return fmt.Errorf("the line before with the id %s still waits for its result: give each its own", id)
	}
	l.ids[id] = true
	return nil
}

// end notes that the line with this id has its result.
func (l *ledger) end(id string) { delete(l.ids, id) }

// give notes that the program is about to be told that it has these indices.
func (l *ledger) give(r role, indices []int, until lifetime) {
	if l.gone {
		return
	}
	for _, i := range indices {
		l.held[grant{r, i}] = until
	}
}

// ask returns the number under which the program must answer d. It returns 0 if there is nothing to ask: the
// program is gone, or it holds none of the grants that it would have to stop.
func (l *ledger) ask(d *debt) uint64 {
	wanted := d.answer != opStopped
	for _, g := range d.grants {
		_, has := l.held[g]
		wanted = wanted || has
	}
	if l.gone || !wanted {
		close(d.settled)
		return 0
	}
	l.last++
	d.re = l.last
	l.owed[d.re] = d
	return d.re
}

// lend is ask for a message of a stream. The program holds the message's key until it has answered.
func (l *ledger) lend(r role, d *debt, until lifetime) {
	if l.ask(d) != 0 {
		d.grants = []grant{{r, int(d.re)}}
		l.held[d.grants[0]] = until
	}
}

// find returns the event with the number re, if op is the operation that answers it.
func (l *ledger) find(op string, re uint64) (*debt, error) {
	d := l.owed[re]
	if d == nil {
		return nil, fmt.Errorf("no event with \"re\": %d awaits an answer: it was answered before, or its sender has given up", re)
	}
	if d.answer != op {
		return nil, fmt.Errorf("\"re\": %d is to be answered with %q, not %q", re, d.answer, op)
	}
	return d, nil
}

// settle notes that the event re is answered. Its grants are given back.
func (l *ledger) settle(re uint64) {
	d := l.owed[re]
	if d == nil {
		return
	}
	delete(l.owed, re)
	for _, g := range d.grants {
		delete(l.held, g)
	}
	close(d.settled)
}

// giveBack notes that the program has stopped all its work in r, whether it was asked to or not.
func (l *ledger) giveBack(r role) {
	for g := range l.held {
		if g.role == r {
			delete(l.held, g)
		}
	}
	for re, d := range l.owed {
		if len(d.grants) > 0 && d.grants[0].role == r {
			l.settle(re)
		}
	}
}

// close notes that the program has ended: it holds nothing, and owes no answer.
func (l *ledger) close() {
	l.gone = true
	clear(l.held)
	for re, d := range l.owed {
		d.crashed = !l.leaving
		l.settle(re)
	}
}

// left returns for how long it is certain that nobody else holds any of the program's grants in r. has is
// false if the program holds nothing there. The zero role stands for all roles.
func (l *ledger) left(r role) (left time.Duration, has bool) {
	for g, until := range l.held {
		if r == (role{}) || g.role == r {
			if now := until.Left(); !has || now < left {
				left = now
			}
			has = true
		}
	}
	return left, has
}

// unanswered counts the messages that await an answer from the program.
func (l *ledger) unanswered() (n int) {
	for _, d := range l.owed {
		if d.answer != opStopped {
			n++
		}
	}
	return n
}
