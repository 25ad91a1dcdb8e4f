package random

import (
	"bytes"
	"time"
)

// The faults of this file aim at moments that a random time would seldom hit.

// bucketSubject, followed by a key, is the subject of a write to the fabric's bucket.
const bucketSubject = "$KV.fab_" + clusterName + "_production."

// A writeTrap calls a function just before a process sends a certain write.
type writeTrap struct {
	text    []byte
	action  func()
	tripped chan struct{}
}

// checkTrap gets all bytes that the process sends.
func (p *process) checkTrap(sent []byte) {
	trap := p.trap.Load()
	if trap != nil && bytes.Contains(sent, trap.text) && p.trap.CompareAndSwap(trap, nil) {
		trap.action()
		close(trap.tripped)
	}
}

// beforeWrite calls action just before the node next writes a key with that prefix, which provoke
// should make it do. If it has not done so after a lease, beforeWrite calls action then.
func (a *actor) beforeWrite(keyPrefix string, action, provoke func()) {
	trap := &writeTrap{text: []byte("PUB " + bucketSubject + keyPrefix), action: action, tripped: make(chan struct{})}
	a.trap.Store(trap)
	provoke()

	timer := time.AfterFunc(a.run.lease, func() { a.checkTrap(trap.text) })
	<-trap.tripped
	a.logf("the trap for %s has tripped (by a write: %t)", keyPrefix, timer.Stop())
}

// moveTimeout is how long an actor waits for a move. An impatient one often stops during the move.
func (a *actor) moveTimeout() time.Duration {
	if a.patient {
		return a.run.lease / 2
	}
	return a.between(10*time.Millisecond, a.run.lease/2)
}

// moveWork asks, from another node, that the shares and terms of the actor's process go away or come
// back.
func (a *actor) moveWork(away bool) {
	r := a.run
	other := r.hosts[0].process()
	if other == a.process {
		other = r.hosts[1].process()
	}
	operator := r.newActor(a.ctx, other, "operator", a.dice)

	a.evicted.Store(away)
	for _, f := range r.features {
		if f.move != nil {
			f.move(operator, a.process, away)
		}
	}
}

// mayStayAway decides whether a fault ends with the work elsewhere. Each further move would hide
// what the last one has broken. The first host never stays away, so that somebody does the work.
func (h *host) mayStayAway() bool { return h != h.run.hosts[0] && h.dice.chance(70) }

func moveAndReturn(h *host, a *actor) {
	for range 1 + a.below(2) {
		a.moveWork(true)
		a.moveWork(false)
		time.Sleep(a.between(time.Millisecond, a.run.lease/10))
	}
	if h.mayStayAway() {
		a.moveWork(true)
	}
}

// deliverWritesLate breaks a connection with a write in it, often while the process takes over some
// work. That write arrives when the fabric has continued without it.
func deliverWritesLate(h *host, a *actor) {
	keys := []string{"s."} // a renewal, if no feature has keys
	if f := pick(a.dice, a.run.features...); f.keys != nil {
		keys = f.keys
	}
	a.moveWork(true)
	time.Sleep(a.run.lease / 4)
	a.beforeWrite(pick(a.dice, keys...), a.link.Cut, func() { a.moveWork(false) })

	switch a.below(4) {
	case 0: // the process reconnects at once
		deliver := a.link.Abandon()
		a.link.Heal()
		a.outage()
		deliver()
	case 1, 2: // it returns without a lease
		if h.mayStayAway() {
			a.moveWork(true)
		}
		time.Sleep(a.longOutage())
		a.link.Heal()
	default: // it has crashed
		deliver := a.link.Abandon()
		a.endInBackground()
		h.restart(a)
		a.pause()
		deliver()
	}
}

// deliverLeaveLate delivers what a process has sent while it left after its successor has started.
func deliverLeaveLate(h *host, a *actor) {
	a.link.Cut()
	a.endNode("Node.Leave", a.node.Leave)
	h.startProcess()
	time.Sleep(a.between(10*time.Millisecond, a.run.lease/2))
	a.link.Heal()
}

// lapseBriefly holds back the reply to a renewal until the lease has just run out. That reply then
// resumes the lease.
func lapseBriefly(_ *host, a *actor) {
	a.beforeWrite("s.", a.link.CutReplies, func() {})
	time.Sleep(a.node.LeaseLeft() + pick(a.dice, 0, a.between(time.Microsecond, 5*time.Millisecond)))
	a.link.Heal()
}
