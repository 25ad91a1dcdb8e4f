package random

import (
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// Two processes can keep their leases while a split of the servers separates them. A sender then
// "waits only 10 s for the first acknowledgement from a receiver to which it has sent nothing in
// recent minutes": the exception to "Reliable messages arrive once and in order". This file finds
// the messages to which that can apply.

const (
	// recentAckAge is what counts as "recent minutes".
	recentAckAge = 2 * time.Minute
	// reportDelay is how long after a split a sender may still give up: it waits for its next
	// retransmission, and then reads the receiver's claim.
	reportDelay = 4 * time.Second
)

// A messageLink is a sender and the PID of its receiver.
type messageLink struct {
	from *process
	to   fabric.PID
}

// recordAck is called a moment after the actor's process has got the Reliable message e. Programs
// do not see acknowledgements, so one counts only if no fault can have held it back.
func (l *messageLedger) recordAck(a *actor, e *messageEntry) {
	since := e.sent.Add(-a.run.lease) // a reconnect can take that long after its fault
	if a.run.anyFault.hasLastedUntil(since) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if e.listedAtSend && e.report == nil && a.is(e.to, e.member.Incarnation) {
		l.acknowledged[messageLink{from: e.from, to: e.to}] = e
	}
}

// hasRecentAck reports whether the sender of e, which is being sent, has an acknowledgement from
// the same incarnation of its receiver. The caller holds l.mu.
func (l *messageLedger) hasRecentAck(e *messageEntry) bool {
	last := l.acknowledged[messageLink{from: e.from, to: e.to}]
	return last != nil && last.member.Incarnation == e.member.Incarnation && time.Since(last.sent) < recentAckAge
}

// mayLackFirstAck reports whether the exception explains the report of e.
func (e *messageEntry) mayLackFirstAck() bool {
	return !e.followsAck && e.reportedInSplit && errors.Is(e.report, fabric.ErrUnreachable)
}
