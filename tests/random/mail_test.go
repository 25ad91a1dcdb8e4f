package random

import (
	"context"
	"fmt"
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

// sendMailBursts sometimes sends so many durable messages at once that some share a record.
func sendMailBursts(a *actor) {
	for a.awaitNextUnit(a.ctx) {
		if a.chance(8) {
			to := pick(a.dice, pids...)
			send := func(a *actor) { a.sendWithin(a.run.lease, a.newMessage(to, fabric.Durable, a.newData())) }
			a.concurrently(slices.Repeat([]func(*actor){send}, burstSize)...)
		}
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

// everyMailboxAdvances lets each node send a durable message to itself. Only that mode depends on
// the leaders of the servers.
func everyMailboxAdvances(actors []*actor) error {
	sent := map[*actor][]byte{}
	for _, a := range actors {
		sent[a] = a.newData()
		a.sendWithin(a.run.lease, &fabric.Message{To: a.pid, Mode: fabric.Durable, Data: sent[a]})
	}

	time.Sleep(promptly)
	for a, data := range sent {
		if !a.hasReceived(data) {
			return fmt.Errorf("%s has not got the durable message %s", a.name, data)
		}
	}
	return nil
}
