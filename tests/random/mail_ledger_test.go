package random

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// mailAttempts is low, so that an attempt that is counted without a cause soon makes a dead letter.
const mailAttempts = 2

// isolatingAttempts is the number of attempts from which a message that crashes its process makes
// no dead letter of another.
const isolatingAttempts = 5

// A mailLedger checks what becomes of durable messages. Each accepted one is handled, or is a dead
// letter because it has used up its attempts.
type mailLedger struct {
	mu          sync.Mutex
	messages    map[mailKey]*mailEntry
	processes   []*process // all that have joined
	deadLetters int        // how many checkDeadLetter has accepted
}

// A mailKey names one receiver's copy of a message.
type mailKey struct {
	to   fabric.PID
	data string
}

// A mailEntry is what the programs know of one durable message.
type mailEntry struct {
	sent        time.Time
	accepted    bool  // the send has returned nil
	storeLosses int64 // of the run, before the send
	endedBefore int   // how many processes of the receiver had ended before the send

	holder    *process // has the message, and has not called Done
	handledBy *process
	failures  int
	crashes   int // of the processes that it has crashed itself
	dead      bool
}

func (l *mailLedger) addProcess(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.processes = append(l.processes, p)
}

// countProcesses returns how many processes of a PID match. The caller holds l.mu.
func (l *mailLedger) countProcesses(pid fabric.PID, match func(*process) bool) (count int) {
	for _, p := range l.processes {
		if p.pid == pid && match(p) {
			count++
		}
	}
	return count
}

// recordSend records a durable message before it is sent, and returns the function that records
// the outcome.
func (l *mailLedger) recordSend(a *actor, m *fabric.Message) (recordOutcome func(error)) {
	r := a.run
	receivers := []fabric.PID{m.To}
	if m.To == fabric.Everyone {
		receivers = slices.DeleteFunc(slices.Clone(pids), func(pid fabric.PID) bool { return pid == a.pid })
	}
	storeLosses := r.storeLosses.Load()
	// A broadcast goes to the mailboxes that exist, and a lost store leaves none for a while.
	reachesAll := m.To != fabric.Everyone || storeLosses == 0 && r.started.Load()

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.messages == nil {
		l.messages = map[mailKey]*mailEntry{}
	}
	var entries []*mailEntry
	for _, to := range receivers {
		e := &mailEntry{sent: time.Now(), storeLosses: storeLosses}
		e.endedBefore = l.countProcesses(to, func(p *process) bool { return p.ended.Load() })
		l.messages[mailKey{to, string(m.Data)}] = e
		entries = append(entries, e)
	}

	return func(err error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, e := range entries {
			e.accepted = err == nil && reachesAll
		}
	}
}

// recordDelivery records that the actor's program has got m, and returns the function that records
// the result which it passes to Done. Both ignore other modes than Durable.
func (l *mailLedger) recordDelivery(a *actor, m *fabric.Message) (recordResult func(context.Context, error)) {
	if m.Mode != fabric.Durable {
		return func(context.Context, error) {}
	}
	a.logf("gets the durable message %s, delivery %d", m.Data, m.Attempt())

	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.messages[mailKey{a.pid, string(m.Data)}]
	if e == nil {
		failf("wrong message: %s gets the durable message %s, which was not sent to it", a.label, m.Data)
	}
	if e.handledBy == a.process {
		failf("duplicate: %s gets the durable message %s after its Done", a.label, m.Data)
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
func (l *mailLedger) recordCrash(a *actor, m *fabric.Message, attempts int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.messages[mailKey{a.pid, string(m.Data)}]
	e.crashes++
	if e.crashes > attempts {
		failf("crashing message: %s crashes %d processes, but it has %d attempts", m.Data, e.crashes, attempts)
	}
}

// checkDeadLetterOfCrashes is checkDeadLetter for a mailbox whose processes end only because a
// message crashes them, and whose handlers neither fail nor outlast the wait for a last attempt:
// "Durable messages during a restart" in docs/reference/messages.md.
func (l *mailLedger) checkDeadLetterOfCrashes(d *fabric.DeadLetter, attempts int) {
	m := d.Message
	l.mu.Lock()
	e := l.messages[mailKey{m.To, string(m.Data)}]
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
func (l *mailLedger) checkDeadLetter(d *fabric.DeadLetter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := d.Message
	e := l.messages[mailKey{m.To, string(m.Data)}]
	if e == nil {
		failf("wrong dead letter: nobody has sent %.60q to %s: %s", m.Data, m.To, d.Reason)
	}

	ends := l.countProcesses(m.To, (*process).isEnding) - e.endedBefore
	if e.failures+ends < mailAttempts {
		failf("wrong dead letter: %s for %s has failed %d times and %d processes have ended, but it has %d attempts: %s",
			m.Data, m.To, e.failures, ends, mailAttempts, d.Reason)
	}
	e.dead = true
	l.deadLetters++
}

func (l *mailLedger) hasDeadLetters() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadLetters > 0
}

// checkFinished reports a message for the PID that is neither handled nor a dead letter.
func (l *mailLedger) checkFinished(pid fabric.PID) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.messages {
		if key.to == pid && e.handledBy == nil && !e.dead {
			return fmt.Errorf("the durable message %s still waits for %s", key.data, key.to)
		}
	}
	return nil
}

// checkSettled reports an accepted message that waits. A program may keep one for as long as its
// process runs. A lost store takes its messages with it: "NATS has lost its data" in
// docs/troubleshooting.md.
func (l *mailLedger) checkSettled(r *run) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.messages {
		if !e.accepted || e.storeLosses < r.storeLosses.Load() || time.Since(e.sent) < promptly {
			continue
		}
		isKept := e.holder != nil && !e.holder.isEnding()
		if e.handledBy == nil && !e.dead && !isKept {
			return fmt.Errorf("the durable message %s still waits for %s", key.data, key.to)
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
			a.run.mail.checkDeadLetter(d)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return a.run.mail.checkSettled(a.run)
}
