package random

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	// crashingType is the type of a durable message that crashes every process which handles it.
	crashingType = "crashing"
	// longestMailHandler outlasts the short waits after a crash, but not that for a last attempt.
	longestMailHandler = 20 * time.Second
)

// A crashLoop is a PID whose mailbox has a crashing message among others. It runs when the other
// hosts have left, because it takes minutes, and their faults would excuse any dead letter.
type crashLoop struct {
	host        *host
	workers     int
	byKey       bool
	handlerTime time.Duration // of the other messages, at most
	crashTime   time.Duration // how long the crashing message runs before the crash
	vanishes    bool          // the server does not notice a crash
}

// checkCrashingMessage checks that the crashing message is stopped, and that the others are handled.
func (r *run) checkCrashingMessage(d *dice) {
	attempts := pick(d, mailAttempts, isolatingAttempts, isolatingAttempts, isolatingAttempts, isolatingAttempts+1)
	c := &crashLoop{
		host:        &host{run: r, pid: "crasher", dice: d.split(), mayLead: true, mailAttempts: attempts},
		workers:     pick(d, 1, 4, 8, 2*burstSize),
		byKey:       d.chance(30),
		handlerTime: pick(d, time.Millisecond, longestMailHandler, longestMailHandler, longestMailHandler),
		crashTime:   pick(d, 0, d.between(time.Millisecond, longestMailHandler)),
		vanishes:    d.chance(25),
	}
	logf("a crash loop begins, with %d attempts: %+v", attempts, *c)

	sender := r.newPatientActor(&host{run: r, pid: "sender", dice: d.split(), mayLead: true})
	count := c.sendMessages(sender)

	// Each message may run once in every process, and alone.
	timeout := time.Duration((attempts+1)*count) * (longestMailHandler + r.lease)
	deadline := time.Now().Add(timeout)
	for crashed := true; crashed; {
		crashed = c.runProcess(sender, deadline)
	}

	sender.endNode("Node.Leave", sender.node.Leave)
	r.ending.Wait()
}

// newPatientActor starts a process without services.
func (r *run) newPatientActor(h *host) *actor {
	a := r.newActor(r.t.Context(), h.startIdleProcess(), "operator", h.dice.split())
	a.patient = true
	return a
}

// sendMessages sends a few messages one by one, or so many at once that some share a record. It
// returns their number.
func (c *crashLoop) sendMessages(a *actor) int {
	count := pick(a.dice, 3, 8, burstSize)
	sends := make([]func(*actor), count)
	crashing := a.below(count)
	for i := range sends {
		m := &fabric.Message{To: c.host.pid, Mode: fabric.Durable, Data: a.newData()}
		if i == crashing {
			m.Type = crashingType
		}
		sends[i] = func(a *actor) {
			err := a.call("Node.SendMsg", func(ctx context.Context) error { return a.sendMessage(ctx, m) })
			if err != nil {
				failf("failure of messaging after the recovery: %v", err)
			}
		}
	}

	if count == burstSize {
		a.concurrently(sends...)
		return count
	}
	for _, send := range sends {
		send(a)
	}
	return count
}

// runProcess runs a process until it crashes, or all messages are settled.
func (c *crashLoop) runProcess(checker *actor, deadline time.Time) (crashed bool) {
	a := c.host.run.newPatientActor(c.host)
	ctx, stop := context.WithCancel(a.ctx)
	a.ctx = ctx
	var handling sync.WaitGroup
	handling.Go(func() { c.handleMessages(a, stop) })
	defer handling.Wait()

	for sleep(ctx, a.run.lease) {
		err := c.checkSettled(checker)
		if err == nil {
			stop()
			a.endNode("Node.Leave", a.node.Leave)
			return false
		}
		if time.Now().After(deadline) {
			failf("no progress beside a crashing message: %v", err)
		}
	}

	// This Leave only ends the goroutines. The checks of endNode would not expect the outage in a
	// plan without faults.
	a.stopping.Store(true)
	a.run.ending.Go(func() { _ = a.node.Leave(ctx) })
	time.Sleep(a.between(time.Millisecond, 3*a.run.lease))
	return true
}

// handleMessages calls crash when it has cut the process off.
func (c *crashLoop) handleMessages(a *actor, crash func()) {
	handler := func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		if a.ctx.Err() != nil { // a crashed process would run nothing
			return nil, a.ctx.Err()
		}
		recordResult := a.run.messages.recordArrival(a, m)
		if m.Type != crashingType {
			sleep(ctx, a.between(c.handlerTime/2, c.handlerTime))
			recordResult(ctx, ctx.Err())
			return nil, ctx.Err()
		}

		time.Sleep(c.crashTime)
		a.logf("crashes because of %s", m.Data)
		a.run.messages.recordCrash(a, m, c.host.mailAttempts)
		if c.vanishes {
			a.link.Cut()
		} else {
			a.link.Sever()
		}
		crash()
		recordResult(ctx, ctx.Err())
		return nil, ctx.Err()
	}

	// Both calls end with the actor's context, so their errors say nothing.
	if c.byKey {
		twoKeys := func(m *fabric.Message) string { return strconv.Itoa(int(m.Data[len(m.Data)-1] % 2)) }
		_ = a.node.HandleByKey(a.ctx, c.workers, twoKeys, handler)
	} else {
		_ = a.node.Handle(a.ctx, c.workers, handler)
	}
}

// checkSettled compares the ledger with the dead letters of the PID.
func (c *crashLoop) checkSettled(a *actor) error {
	err := a.call("Node.DeadLetters", func(ctx context.Context) error {
		for d, err := range a.node.DeadLetters(ctx) {
			if err != nil {
				return err
			}
			if d.Message.To == c.host.pid {
				a.run.messages.checkDeadLetterOfCrashes(d, c.host.mailAttempts)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return a.run.messages.checkFinished(c.host.pid)
}
