package random

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A handler forwards the messages of these types.
const (
	forwardType        = "forward"        // to the next PID, in the same mode
	forwardToAllType   = "forwardToAll"   // as a broadcast, in the same mode
	forwardDurableType = "forwardDurable" // to the next PID, as a durable message
)

// maxForwards is how often one message is forwarded.
const maxForwards = 2

// sendTraffic sends messages of every form until the actor's context ends. Each mode has its own
// goroutine, so that its messages have an order, and a call that waits delays no other mode.
func sendTraffic(a *actor) {
	inMode := func(mode fabric.Mode) func(*actor) {
		return func(a *actor) {
			for a.awaitNextSend() {
				a.sendBurst(mode)
			}
		}
	}
	requests := func(a *actor) {
		for a.awaitNextSend() {
			a.requestWithin(a.run.lease, pick(a.dice, pids...), a.newDataFor(fabric.Fast))
		}
	}
	a.concurrently(inMode(fabric.Standard), inMode(fabric.Acked), inMode(fabric.Reliable), inMode(fabric.Durable), requests)
}

// awaitNextSend paces the traffic. To save processor time, it is dense only when a fault has just
// begun or ended.
func (a *actor) awaitNextSend() bool {
	for sleep(a.ctx, a.between(100*time.Millisecond, 800*time.Millisecond)) {
		if a.run.anyFault.hasChangedWithin(time.Second) || a.chance(10) {
			return true
		}
	}
	return false
}

// sendBurst sends one message, or a few without a pause.
func (a *actor) sendBurst(mode fabric.Mode) {
	count := pick(a.dice, 1, 1, 2)
	if mode == fabric.Reliable || mode == fabric.Standard {
		count = 1 + a.below(4)
	}
	for range count {
		timeout := pick(a.dice, a.run.lease, a.between(time.Millisecond, a.run.lease))
		a.sendWithin(timeout, a.newMessage(a.pickReceiver(), mode, a.newDataFor(mode)))
	}
}

func (a *actor) pickReceiver() fabric.PID {
	return pick(a.dice, fabric.Everyone, pick(a.dice, pids...), pick(a.dice, pids...))
}

// newDataFor returns data that is sometimes large, unless the mode does not allow that.
func (a *actor) newDataFor(mode fabric.Mode) []byte {
	if mode != fabric.Durable && a.chance(20) {
		return a.newLargeData()
	}
	return a.newData()
}

// sendWithin sends m, and leaves it to the ledger to judge the result.
func (a *actor) sendWithin(timeout time.Duration, m *fabric.Message) {
	ctx, cancel := context.WithTimeout(a.ctx, timeout)
	defer cancel()
	a.sendMessage(ctx, m)
}

// requestWithin is sendWithin for a request.
func (a *actor) requestWithin(timeout time.Duration, to fabric.PID, data []byte) {
	ctx, cancel := context.WithTimeout(a.ctx, timeout)
	defer cancel()
	reply, err := a.node.Request(ctx, to, data)
	a.logf("has requested %s (%d bytes) from %s: %v", messageName(data), len(data), to, err)
	a.checkReply(data, reply, err)
}

// sendMessage calls Node.SendMsg, and records m in the ledger.
func (a *actor) sendMessage(ctx context.Context, m *fabric.Message) error {
	recordOutcome := a.run.messages.recordSend(a, m)
	var err error
	if a.run.plantedSend != nil {
		err = a.run.plantedSend(ctx, a.node, m)
	} else {
		err = a.node.SendMsg(ctx, m)
	}
	a.logf("has sent the %v message %s (ID %d, %d bytes) to %s: %v", m.Mode, messageName(m.Data), m.ID, len(m.Data), m.To, err)
	recordOutcome(err)
	return err
}

// forward sends a received message on, with its ID, if its type asks for that. The data gets the
// name of the process, so that the ledger can tell the hops apart. Nothing here is random, because
// a redelivered message must be forwarded as a duplicate of itself.
func (a *actor) forward(ctx context.Context, received *fabric.Message) {
	if bytes.Count(received.Data, []byte{'<'}) == maxForwards {
		return
	}

	m := *received
	m.To = pids[(slices.Index(pids, a.pid)+1)%len(pids)]
	switch m.Type {
	case forwardType:
	case forwardToAllType:
		m.To = fabric.Everyone
		m.Type = ""
	case forwardDurableType:
		m.Mode = fabric.Durable
		m.Data = []byte(messageName(m.Data))
	default:
		return
	}
	m.Data = append([]byte(a.name+"<"), m.Data...)
	a.fork(ctx).sendWithin(promptly/2, &m)
}

// greetNewMembers sends a message to each member as soon as the view shows it, when others may
// still be in flight to its predecessor.
func greetNewMembers(a *actor) {
	for change, err := range a.node.Changes(a.ctx) {
		if err != nil {
			a.checkReturn("Node.Changes", err)
			return
		}
		if change.Kind == fabric.Joined && change.Member.PID != a.pid {
			a.sendWithin(a.run.lease, a.newMessage(change.Member.PID, fabric.Reliable, a.newData()))
		}
	}
}
