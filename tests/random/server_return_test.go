package random

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/consume"
)

// For some seconds after a restart or a split, a server runs consumers that were deleted, and its
// replicas lack messages. The events of this file fall into those seconds.

const (
	// returnNotice is how long before the return of a server the first events can begin.
	returnNotice = 8 * time.Second
	// catchUpTime is about how long a server that has returned is out of date.
	catchUpTime = 3 * time.Second
)

// A serverReturn is the end of a lasting fault.
type serverReturn struct {
	run *run
	at  time.Time
}

// overlapReturn calls end, while processes restart and the features have their own events.
func (r *run) overlapReturn(d *dice, end func()) {
	s := &serverReturn{run: r, at: time.Now().Add(returnNotice)}
	var events sync.WaitGroup
	defer events.Wait()

	for _, f := range r.features {
		if f.aroundReturn != nil {
			eventDice := d.split()
			events.Go(func() { f.aroundReturn(s, eventDice) })
		}
	}
	for _, h := range r.hosts {
		if d.chance(25) {
			restart := pick(d, fault{"leave", leave}, fault{"drain", drain}, fault{"crash", crash})
			events.Go(func() {
				s.awaitMomentNearby(h.dice)
				h.inject(r.t.Context(), restart)
			})
		}
	}

	time.Sleep(time.Until(s.at))
	end()
}

// awaitMomentNearby waits until just before the return, or more often until just after it. It returns
// at once if that moment has passed.
func (s *serverReturn) awaitMomentNearby(d *dice) {
	offset := d.between(20*time.Millisecond, catchUpTime)
	time.Sleep(time.Until(s.at) + pick(d, offset, offset, -offset))
}

// redeployConsumers stops the members of the consumer group, and starts them again around the
// return. If it stops all of them, it mostly resets the group meanwhile.
func redeployConsumers(s *serverReturn, d *dice) {
	r := s.run
	stopsAll := d.chance(75)
	var stopped []*host
	var stopping sync.WaitGroup
	for _, h := range r.hosts {
		if stopsAll || d.chance(50) {
			stopped = append(stopped, h)
			delay := pick(d, 0, 0, d.between(time.Second, returnNotice))
			stopping.Go(func() {
				time.Sleep(delay)
				h.consumerSwitch.turnOff()
			})
		}
	}
	stopping.Wait()

	r.stream.publishToEachPartition(s.newOperator(d))
	if stopsAll && d.chance(70) {
		s.resetGroup(d)
	}
	if stopsAll && !r.lastingFault.isSplit && d.chance(50) {
		s.checkBacklog(d)
	}

	var starting sync.WaitGroup
	for _, h := range stopped {
		a := s.newOperator(d)
		starting.Go(func() {
			s.awaitMomentNearby(a.dice)
			logf("the consumer of %s starts", h.pid)
			h.consumerSwitch.turnOn()
			r.stream.publishSome(a)
		})
	}
	starting.Wait()
}

// newOperator returns an actor on a node that may lead. That node may be ending.
func (s *serverReturn) newOperator(d *dice) *actor {
	r := s.run
	h := pick(d, r.hosts...)
	if !h.mayLead {
		h = r.hosts[0]
	}
	return r.newActor(r.t.Context(), h.process(), "operator", d.split())
}

// resetGroup repeats the call until it succeeds, as its documentation says. A member that was cut off
// counts until its lease has expired.
func (s *serverReturn) resetGroup(d *dice) {
	r := s.run
	for deadline := s.at.Add(joinTimeout); ; time.Sleep(200 * time.Millisecond) {
		a := s.newOperator(d)
		err := a.callWithin(r.lease, "consume.ResetGroup", func(ctx context.Context) error {
			return errorOf(consume.ResetGroup(ctx, a.node, r.consumerConfig()))
		})
		if err == nil {
			r.stream.beginPass()
			return
		}
		if time.Now().After(deadline) {
			failf("no progress: the consumer group cannot be reset %v after a server has returned: %v", joinTimeout, err)
		}
	}
}

// checkBacklog reads the lag of a group without members, just after the restart of a server. Each
// call must count all messages, or fail. After a split it could read old progress: "Stale reads"
// in docs/reference/servers.md.
func (s *serverReturn) checkBacklog(d *dice) {
	r := s.run
	want := r.stream.countUnhandled()
	time.Sleep(time.Until(s.at))

	for range 10 {
		a := s.newOperator(d)
		a.callWithin(r.lease, "consume.ReadLag", func(ctx context.Context) error {
			lag, err := consume.ReadLag(ctx, a.node, r.consumerConfig())
			if err == nil && lag.Behind < want {
				failf("wrong lag: %s reads a backlog of %d messages, want at least %d", a.label, lag.Behind, want)
			}
			return err
		})
		time.Sleep(d.between(10*time.Millisecond, 200*time.Millisecond))
	}
}
