package random

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A fault returns when the host has a node again, and its network works.
type fault struct {
	name   string
	inject func(*host, *actor)
}

func allFaults() []fault {
	return []fault{
		{"cut", cutWith((*natstest.Link).Cut)},
		{"cut replies", cutWith((*natstest.Link).CutReplies)},
		{"sever", cutWith((*natstest.Link).Sever)},
		{"close connections", func(_ *host, a *actor) { a.link.Kill() }},
		{"leave", leave},
		{"drain", drain},
		{"leave in an outage", leaveInOutage},
		{"crash", crash},
		{"restart server", restartServer},
	}
}

func (h *host) injectFaults(ctx context.Context) {
	r := h.run
	for len(r.faults) > 0 && sleep(ctx, h.dice.between(r.tempo, longestFaultPeriod)) {
		h.replaceEndedProcess()
		a := r.newActor(ctx, h.process(), "operator", h.dice)
		f := pick(h.dice, r.faults...)
		a.logf("fault: %s", f.name)
		f.inject(h, a)
		a.logf("fault is over: %s", f.name)
	}
}

// outage waits for a time that may be much shorter than the lease, or longer.
func (a *actor) outage() {
	lease := a.run.lease
	time.Sleep(pick(a.dice, a.between(time.Millisecond, lease), a.between(lease/2, lease*3/2)))
}

func cutWith(cut func(*natstest.Link)) func(*host, *actor) {
	return func(_ *host, a *actor) {
		cut(a.link)
		a.outage()
		if a.chance(30) {
			a.link.Kill()
		}
		a.link.Heal()
	}
}

func leave(h *host, a *actor) {
	a.patient = a.chance(50)
	a.endNode("Node.Leave", a.node.Leave)
	h.startProcess()
}

func drain(h *host, a *actor) {
	a.draining.Store(true)
	a.concurrently(
		func(a *actor) { a.endNode("Node.Drain", a.node.Drain) },
		func(a *actor) {
			if a.chance(30) {
				a.pause()
				a.endNode(leaveInDrain, a.node.Leave)
			}
		},
	)
	h.startProcess()
}

// leaveInOutage lets the last writes of a node arrive when the next one may be running.
func leaveInOutage(h *host, a *actor) {
	a.link.Cut()
	a.concurrently(
		func(a *actor) {
			a.pause()
			a.endNode("Node.Leave", a.node.Leave)
			h.startProcess()
		},
		func(a *actor) {
			a.outage()
			a.link.Heal()
		},
	)
}

// crash cuts the node off permanently. Goroutines cannot be killed, so the node also leaves.
func crash(h *host, a *actor) {
	a.link.Sever()
	background := a.fork(a.ctx)
	a.run.ending.Go(func() { background.endNode("Node.Leave", a.node.Leave) })
	a.pause()
	h.startProcess()
}

func restartServer(_ *host, a *actor) {
	if !a.run.restarting.TryLock() {
		return
	}
	defer a.run.restarting.Unlock()

	a.run.server.Stop()
	a.outage()
	a.run.server.Start()
}

// endNode calls Leave or Drain. Whatever they return, the node holds nothing afterwards.
func (a *actor) endNode(name string, end func(context.Context) error) {
	err := a.call(name, end)
	if err == nil {
		a.left.Store(true)
	} else {
		time.Sleep(a.run.lease / 10) // consumers poll for the loss, and the lease lasts longer
	}
	a.ended.Store(true)
	a.run.holders.checkNoneOf(a.process)
}
