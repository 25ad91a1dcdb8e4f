package random

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A greeting is a Reliable message to a member of the sender's view. The services send them during
// the faults, so that messages are in flight to a process when it ends.
type greeting struct {
	from *process
	to   fabric.Member
	data string
	sent time.Time
}

// A greetingLedger has the greetings whose call has returned nil.
type greetingLedger struct {
	mu   sync.Mutex
	sent []greeting
}

func (a *actor) greet(to fabric.Member) {
	if to.PID == a.node.PID() {
		return
	}
	ctx, cancel := context.WithTimeout(a.ctx, a.run.lease)
	defer cancel()
	data := a.newData()
	err := a.sendMessage(ctx, a.newMessage(to.PID, fabric.Reliable, data))
	a.logf("greets %s (incarnation %d) with %s: %v", to.Meta[processKey], to.Incarnation, data, err)
	if err != nil {
		return
	}

	l := &a.run.greetings
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sent = append(l.sent, greeting{from: a.process, to: to, data: string(data), sent: time.Now()})
}

func greetNewMembers(a *actor) {
	for change, err := range a.node.Changes(a.ctx) {
		if err != nil {
			a.checkReturn("Node.Changes", err)
			return
		}
		if change.Kind == fabric.Joined {
			a.greet(change.Member)
		}
	}
}

func greetAllMembers(a *actor) {
	for a.awaitNextUnit(a.ctx) {
		for _, m := range a.node.View().Members {
			a.greet(m)
		}
	}
}

// everyGreetingArrives excuses a greeting whose sender has ended, or whose receiver has ended or
// was declared failed: the exception to "Reliable messages arrive once and in order".
func everyGreetingArrives(actors []*actor) error {
	r := actors[0].run
	running := map[string]*process{}
	for _, a := range actors {
		running[a.name] = a.process
	}

	r.greetings.mu.Lock()
	defer r.greetings.mu.Unlock()
	for _, g := range r.greetings.sent {
		receiver := running[g.to.Meta[processKey]]
		if running[g.from.name] == nil || receiver == nil || !receiver.is(g.to.PID, g.to.Incarnation) {
			continue
		}
		if inFlight := time.Since(g.sent) < promptly; !inFlight && !receiver.hasReceived(g.data) {
			return fmt.Errorf("the Reliable message %s has not reached %s", g.data, receiver.name)
		}
	}
	return nil
}

func (p *process) hasReceived(data string) bool {
	_, ok := p.received.Load(data)
	return ok
}
