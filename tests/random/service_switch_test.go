package random

import (
	"context"
	"sync"
)

// A serviceSwitch stops one service of a host, in all its processes, while their nodes keep running.
// Its zero value is on.
type serviceSwitch struct {
	running sync.WaitGroup

	mu      sync.Mutex    // guards the fields below
	turned  chan struct{} // not nil while the switch is off; turnOn closes it
	cancels []context.CancelFunc
}

// runWhileOn waits until the switch is on, and calls serve with an actor whose context ends when it is
// turned off. It does not call serve if the actor's context ends first.
func (s *serviceSwitch) runWhileOn(a *actor, serve func(*actor)) {
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	for turned := s.enter(cancel); turned != nil; turned = s.enter(cancel) {
		select {
		case <-turned:
		case <-ctx.Done():
			return
		}
	}
	defer s.running.Done()

	switched := *a
	switched.ctx = ctx
	serve(&switched)
}

// enter registers a service and returns nil, or returns the channel to wait for if the switch is off.
func (s *serviceSwitch) enter(cancel context.CancelFunc) (turned <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.turned == nil {
		s.running.Add(1)
		s.cancels = append(s.cancels, cancel)
	}
	return s.turned
}

// turnOff returns when the service has stopped.
func (s *serviceSwitch) turnOff() {
	s.mu.Lock()
	s.turned = make(chan struct{})
	for _, cancel := range s.cancels {
		cancel()
	}
	s.cancels = nil
	s.mu.Unlock()

	s.running.Wait()
}

func (s *serviceSwitch) turnOn() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.turned)
	s.turned = nil
}
