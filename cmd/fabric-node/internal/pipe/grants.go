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

// A validity says for how long it is certain that nobody else holds a grant. A [lease.Hold] is one.
type validity interface{ Left() time.Duration }

// A pendingEvent is an event that awaits an answer.
type pendingEvent struct {
	re       uint64          // the event's number; 0 if the program was not asked
	answerOp string          // the operation that settles it
	grants   []grant         // for a stop, or a message of a stream: the grants that the answer gives back
	message  *fabric.Message // for a request or durable message: the message
	resolved chan struct{}   // closed when it is settled

	// For a message of a stream: the program has answered, and with which error. Read them only after settled.
	answered bool
	failure  error
	crashed  bool // the program has ended with it, unasked
}

// A grantTable records what the program behind a pipe has been given and has not given back, which events await
// its answer, and which of its lines await a result. It only keeps the books: its owner acts on them.
type grantTable struct {
	programGone     bool            // the program has ended, or can no longer write lines
	leaving         bool            // the program was told to end
	lastEventNumber uint64          // the last number of an event that awaits an answer
	openIDs         map[string]bool // the ids of the lines that await a result
	pending         map[uint64]*pendingEvent
	held            map[grant]validity
}

func newGrantTable() *grantTable {
	return &grantTable{openIDs: map[string]bool{}, pending: map[uint64]*pendingEvent{}, held: map[grant]validity{}}
}

// reserveID notes that the line with this id awaits a result. It does nothing if id is empty.
func (table *grantTable) reserveID(id string) error {
	if id == "" {
		return nil
	}
	if table.openIDs[id] {
		return fmt.Errorf("the line before with the id %s still waits for its result: give each its own", id)
	}
	table.openIDs[id] = true
	return nil
}

// releaseID notes that the line with this id has its result.
func (table *grantTable) releaseID(id string) { delete(table.openIDs, id) }

// addGrants notes that the program is about to be told that it has these indices.
func (table *grantTable) addGrants(r role, indices []int, until validity) {
	if table.programGone {
		return
	}
	for _, i := range indices {
		table.held[grant{r, i}] = until
	}
}

// addPending returns the number under which the program must answer d. It returns 0 if there is nothing to ask: the
// program is gone, or it holds none of the grants that it would have to stop.
func (table *grantTable) addPending(pending *pendingEvent) uint64 {
	wanted := pending.answerOp != opStopped
	for _, g := range pending.grants {
		_, has := table.held[g]
		wanted = wanted || has
	}
	if table.programGone || !wanted {
		close(pending.resolved)
		return 0
	}
	table.lastEventNumber++
	pending.re = table.lastEventNumber
	table.pending[pending.re] = pending
	return pending.re
}

// addPendingWithGrant is ask for a message of a stream. The program holds the message's key until it has answered.
func (table *grantTable) addPendingWithGrant(r role, pending *pendingEvent, until validity) {
	if table.addPending(pending) != 0 {
		pending.grants = []grant{{r, int(pending.re)}}
		table.held[pending.grants[0]] = until
	}
}

// findPending returns the event with the number re, if op is the operation that answers it.
func (table *grantTable) findPending(op string, re uint64) (*pendingEvent, error) {
	pending := table.pending[re]
	if pending == nil {
		return nil, fmt.Errorf("no event with \"re\": %d awaits an answer: it was answered before, or its sender has given up", re)
	}
	if pending.answerOp != op {
		return nil, fmt.Errorf("\"re\": %d is to be answered with %q, not %q", re, pending.answerOp, op)
	}
	return pending, nil
}

// resolve notes that the event re is answered. Its grants are given back.
func (table *grantTable) resolve(re uint64) {
	pending := table.pending[re]
	if pending == nil {
		return
	}
	delete(table.pending, re)
	for _, g := range pending.grants {
		delete(table.held, g)
	}
	close(pending.resolved)
}

// releaseRole notes that the program has stopped all its work in r, whether it was asked to or not.
func (table *grantTable) releaseRole(r role) {
	for g := range table.held {
		if g.role == r {
			delete(table.held, g)
		}
	}
	for re, pending := range table.pending {
		if len(pending.grants) > 0 && pending.grants[0].role == r {
			table.resolve(re)
		}
	}
}

// close notes that the program has ended: it holds nothing, and owes no answer.
func (table *grantTable) close() {
	table.programGone = true
	clear(table.held)
	for re, pending := range table.pending {
		pending.crashed = !table.leaving
		table.resolve(re)
	}
}

// timeLeft returns for how long it is certain that nobody else holds any of the program's grants in r. has is
// false if the program holds nothing there. The zero role stands for all roles.
func (table *grantTable) timeLeft(r role) (left time.Duration, has bool) {
	for g, until := range table.held {
		if r == (role{}) || g.role == r {
			if now := until.Left(); !has || now < left {
				left = now
			}
			has = true
		}
	}
	return left, has
}

// countUnanswered counts the messages that await an answer from the program.
func (table *grantTable) countUnanswered() (n int) {
	for _, pending := range table.pending {
		if pending.answerOp != opStopped {
			n++
		}
	}
	return n
}
