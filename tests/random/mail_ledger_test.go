package random

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// mailAttempts is low, so that an attempt that is counted without a cause soon makes a dead letter.
const mailAttempts = 2

// isolatingAttempts is the number of attempts from which a message that crashes its process makes
// no dead letter of another.
const isolatingAttempts = 5

// A mailState is what has become of a durable message. Each accepted one is handled, or is a dead
// letter because it has used up its attempts.
type mailState struct {
	holder    *process // has the message, and has not called Done
	handledBy *process
	failures  int
	crashes   int // of the processes that it has crashed itself
	dead      bool
}

// recordAttempt is the part of recordArrival for a durable message. The caller holds l.mu.
func (l *messageLedger) recordAttempt(a *actor, e *messageEntry) (recordResult func(context.Context, error)) {
	if e.handledBy == a.process {
		failf("duplicate: %s gets the durable message %s after its Done", a.label, e.name)
	}
	e.holder = a.process

	// ctx is that of a handler. An error after its end is an interruption, and uses up no attempt.
	return func(ctx context.Context, err error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if e.holder == a.process {
			e.holder = nil
		}
		if err == nil {
			e.handledBy = a.process
		} else if ctx.Err() == nil {
			e.failures++
		}
	}
}

// recordCrash records that m is crashing the actor's process, and fails if it has used up its
// attempts before.
func (l *messageLedger) recordCrash(a *actor, m *fabric.Message, attempts int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.find(a.pid, m)
	e.crashes++
	if e.crashes > attempts {
		failf("crashing message: %s crashes %d processes, but it has %d attempts", m.Data, e.crashes, attempts)
	}
}

// checkDeadLetterOfCrashes is checkDeadLetter for a mailbox whose processes end only because a
// message crashes them, and whose handlers neither fail nor outlast the wait for a last attempt:
// "Durable messages during a restart" in docs/reference/messages.md.
func (l *messageLedger) checkDeadLetterOfCrashes(d *fabric.DeadLetter, attempts int) {
	m := d.Message
	l.mu.Lock()
	e := l.find(m.To, m)
	isInnocent := e != nil && e.crashes == 0
	l.mu.Unlock()

	if isInnocent && attempts >= isolatingAttempts {
		failf("wrong dead letter: %s for %s has crashed no process, and has %d attempts: %s", m.Data, m.To, attempts, d.Reason)
	}
	l.checkDeadLetter(d)
}

// checkDeadLetter fails unless the message has used up its attempts. Besides a failure, only the
// end of a process can cost one: "Deal with messages that keep failing" in
// docs/durable-messages.md.
func (l *messageLedger) checkDeadLetter(d *fabric.DeadLetter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := d.Message
	e := l.find(m.To, m)
	if e == nil {
		failf("wrong dead letter: nobody has sent %.60q to %s: %s", m.Data, m.To, d.Reason)
	}

	ends := len(l.processesOf(m.To, (*process).isEnding)) - len(e.endedBefore)
	if e.failures+ends < mailAttempts {
		failf("wrong dead letter: %s for %s has failed %d times and %d processes have ended, but it has %d attempts: %s",
			m.Data, m.To, e.failures, ends, mailAttempts, d.Reason)
	}
	e.dead = true
	l.deadLetters++
}

func (l *messageLedger) hasDeadLetters() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadLetters > 0
}

// checkFinished reports a message for the PID that is neither handled nor a dead letter.
func (l *messageLedger) checkFinished(pid fabric.PID) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		if e.to == pid && e.handledBy == nil && !e.dead {
			return fmt.Errorf("the durable message %s still waits for %s", e.name, e.to)
		}
	}
	return nil
}

// checkSettled reports a durable message that waits. A program may keep one for as long as its
// process runs. A lost store takes its messages with it: "NATS has lost its data" in
// docs/troubleshooting.md.
func (l *messageLedger) checkSettled(r *run) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		isStored := e.mode == fabric.Durable && e.accepted && e.storeLosses == r.storeLosses.Load()
		if !isStored || time.Since(e.sent) < promptly {
			continue
		}
		isKept := e.holder != nil && !e.holder.isEnding()
		if e.handledBy == nil && !e.dead && !isKept {
			return fmt.Errorf("the durable message %s still waits for %s", e.name, e.to)
		}
	}
	return nil
}

// everyDurableMessageIsSettled compares the ledger with the dead letters.
func everyDurableMessageIsSettled(actors []*actor) error {
	a := actors[0]
	err := a.call("Node.DeadLetters", func(ctx context.Context) error {
		for d, err := range a.node.DeadLetters(ctx) {
			if err != nil {
				return err
			}
			a.run.messages.checkDeadLetter(d)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return a.run.messages.checkSettled(a.run)
}
