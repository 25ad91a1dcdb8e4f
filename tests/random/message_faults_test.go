package random

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// smallInboxBytes is the size of an inbox that a few large messages fill.
const smallInboxBytes = 8 * maxPayload

func messageFaults() []fault {
	return []fault{
		{"slow handler", sendSlowMessage},
		{"reset and refuse", resetAndRefuse},
		{"fall behind", fallBehind},
		{"send and end", sendAndEnd},
	}
}

// disturbFreshMembers injects faults that need an otherwise healthy fabric. Any other fault
// would excuse a lost reply. And a reset removes no member from the view after a restart of the
// server or a false alarm, because the coordinator then ignores evidence for a while.
func disturbFreshMembers(r *run, d *dice) {
	time.Sleep(r.lease / 2)
	h := pick(d, r.hosts...)
	fallBehind(h, r.newChecker(h, d))

	reset := pick(d, r.hosts...)
	var resetting sync.WaitGroup
	resetting.Go(func() { reset.inject(r.t.Context(), fault{"reset and refuse", resetAndRefuse}) })
	if d.chance(30) {
		time.Sleep(d.between(r.lease/10, r.lease))
		reset.pickOther(d).inject(r.t.Context(), fault{"send and end", sendAndEnd})
	}
	resetting.Wait()
	time.Sleep(r.lease)
}

func (h *host) pickOther(d *dice) *host {
	return pick(d, slices.DeleteFunc(slices.Clone(h.run.hosts), func(other *host) bool { return other == h })...)
}

// resetAndRefuse is what a restarting proxy does to one member. Messages to that member bounce,
// which is evidence of a crash, but it mostly returns with its lease.
func resetAndRefuse(_ *host, a *actor) {
	lease := a.run.lease
	a.withPassiveSender(func() {
		defer a.run.anyFault.begin()() // the passive sender may outlast the reset
		a.link.Sever()
		time.Sleep(pick(a.dice, a.between(100*time.Millisecond, lease), a.between(lease/5, lease/2)))
		a.link.Heal()
	})
}

// fallBehind stops the handlers of a process, while another sends it more than a small inbox holds.
// The process then needs a large reply.
func fallBehind(h *host, a *actor) {
	r := a.run
	other := h.pickOther(a.dice)
	sender := r.newActor(a.ctx, other.process(), "producer", a.split())

	a.logf("falls behind")
	behind, catchUp := context.WithCancel(a.ctx)
	a.behind.Store(&behind)
	a.withPassiveSender(func() {
		defer catchUp()
		for range smallInboxBytes/maxPayload + a.below(16) {
			to := pick(a.dice, h.pid, h.pid, fabric.Everyone)
			sender.sendWithin(promptly/10, sender.newMessage(to, fabric.Reliable, sender.newLargeData()))
		}
		time.Sleep(a.between(promptly/5, r.lease/2))
		a.requestWithin(3*promptly, other.pid, a.newLargeData())
	})
}

// awaitCatchUp blocks a handler while its process is behind.
func (a *actor) awaitCatchUp(ctx context.Context) {
	if behind := a.behind.Load(); behind != nil {
		select {
		case <-(*behind).Done():
		case <-ctx.Done():
		}
	}
}

// sendAndEnd ends a process with messages in flight, which often need a retransmission.
func sendAndEnd(h *host, a *actor) {
	if a.chance(50) {
		a.link.Kill()
	}
	a.sendBurst(fabric.Reliable)
	pick(a.dice, leave, drain)(h, a)
}

// withPassiveSender calls inject while a passive node sends. That node ends during the fault or
// after it.
func (a *actor) withPassiveSender(inject func()) {
	r := a.run
	sender, err := a.joinClient(fabric.Config{PID: pick(a.dice, "client", pick(a.dice, pids...)), Passive: true})
	if err != nil { // the server may be down
		inject()
		return
	}

	send := func(*actor) {
		ctx, cancel := context.WithTimeout(a.ctx, sender.between(r.lease/10, 2*r.lease))
		defer cancel()
		sendTraffic(sender.fork(ctx))

		sender.sendBurst(fabric.Reliable)
		sender.patient = false
		if sender.chance(50) {
			sender.endNode("Node.Leave", sender.node.Leave)
		} else {
			sender.endNode("Node.Drain", sender.node.Drain)
		}
	}
	a.concurrently(send, func(*actor) { inject() })
}

// joinClient returns a patient actor on a new node that is in no view.
func (a *actor) joinClient(cfg fabric.Config) (*actor, error) {
	r := a.run
	p := &process{name: fmt.Sprint("client", r.clients.Add(1)), pid: cfg.PID, passive: cfg.Passive}
	cfg.Cluster = clusterName
	cfg.Lease = r.lease
	r.servers.newLink(a.dice, &cfg, func([]byte) {})
	r.messages.collectReports(p, &cfg)

	ctx, cancel := context.WithTimeout(a.ctx, patientTimeout)
	defer cancel()
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return nil, err
	}
	p.node = node
	r.messages.recordView(p)

	client := r.newActor(a.ctx, p, string(cfg.PID), a.split())
	client.patient = true
	return client, nil
}
