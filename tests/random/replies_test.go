package random

import (
	"bytes"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A sentReply is the result that a handler has returned for a request.
type sentReply struct {
	from *process
	sent time.Time
}

func (l *messageLedger) recordReply(a *actor, request *fabric.Message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.replies[messageName(request.Data)] = sentReply{from: a.process, sent: time.Now()}
}

// checkReply checks the result of a request, and returns err. A reply that was sent in time is owed
// to the requester, however full its inbox is, unless a fault has hit one of the two processes.
func (a *actor) checkReply(request []byte, reply *fabric.Message, err error) error {
	if err == nil {
		if !bytes.Equal(reply.Data, request) {
			failf("wrong reply: %s gets %.60q for the request %.60q", a.label, reply.Data, request)
		}
		return nil
	}

	l := a.run.messages
	l.mu.Lock()
	owed, ok := l.replies[messageName(request)]
	l.mu.Unlock()
	if !ok || time.Since(owed.sent) < 2*promptly {
		return err
	}

	since := owed.sent.Add(-a.run.lease) // a reconnect can take that long after its fault
	isHealthy := func(p *process) bool { return !p.isEnding() && !p.disturbance.hasLastedUntil(since) }
	if isHealthy(a.process) && isHealthy(owed.from) && !a.run.serverOutage.hasLastedUntil(since) {
		failf("lost reply: %s has replied to %s (%d bytes) %v ago, but %s gets: %v",
			owed.from.name, messageName(request), len(request), time.Since(owed.sent), a.label, err)
	}
	return err
}
