package random

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	// slowType is the type of a durable message whose handler takes minutes.
	slowType = "slow"
	// maxSlowMessages is how many of them one PID gets. Its service has as many spare workers.
	maxSlowMessages = 2
	// burstSize is a few more concurrent messages than a sender stores one by one.
	burstSize = 22
)

// sendMail sends durable messages to every PID during the faults, whether it has a process or not.
func sendMail(a *actor) {
	send := func(to fabric.PID) func(*actor) {
		return func(a *actor) {
			ctx, cancel := context.WithTimeout(a.ctx, a.run.lease)
			defer cancel()
			m := a.newMessage(to, fabric.Durable, a.newData())
			a.logf("mails %s to %s: %v", m.Data, to, a.sendMessage(ctx, m))
		}
	}

	for a.awaitNextUnit(a.ctx) {
		count := 1
		if a.chance(8) {
			count = burstSize
		}
		a.concurrently(slices.Repeat([]func(*actor){send(pick(a.dice, pids...))}, count)...)
	}
}

// sendSlowMessage occupies a handler of the host for minutes. The process then often ends, so that
// its successor inherits the message.
func sendSlowMessage(h *host, a *actor) {
	if h.slowMessages < maxSlowMessages {
		h.slowMessages++
		m := &fabric.Message{To: h.pid, Mode: fabric.Durable, Type: slowType, Data: a.newData()}
		a.callWithin(a.run.lease, "Node.SendMsg of a slow message", func(ctx context.Context) error {
			return a.sendMessage(ctx, m)
		})
	}

	time.Sleep(a.between(time.Millisecond, a.run.lease))
	if a.chance(70) {
		pick(a.dice, leave, crash)(h, a)
	}
}

// handleSlowly is the body of the handler for a message of slowType.
func (a *actor) handleSlowly(ctx context.Context) error {
	sleep(ctx, a.between(2*time.Minute, 10*time.Minute))
	return ctx.Err()
}
