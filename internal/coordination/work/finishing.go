package work

import (
	"context"
	"sync"
)

// A finishingSet has the Backlogs of a node that were asked to finish and have not returned. It
// stops them while a callback that may be waiting for one of them is losing its lease. The zero
// value is empty.
type finishingSet struct {
	mu       sync.Mutex // guards the fields below
	backlogs map[*Backlog]struct{}
	losses   int   // how many running callbacks are losing their leases
	cause    error // of the last loss
}

// add keeps b in the set until b is stopped.
func (s *finishingSet) add(b *Backlog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.losses > 0 {
		b.Stop(s.cause)
		return
	}

	if s.backlogs == nil {
		s.backlogs = map[*Backlog]struct{}{}
	}
	s.backlogs[b] = struct{}{}
	context.AfterFunc(b.held, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.backlogs, b)
	})
}

// beginLoss stops the Backlogs in the set, and those that are added until endLoss is called.
func (s *finishingSet) beginLoss(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.losses++
	s.cause = cause
	for b := range s.backlogs {
		b.Stop(cause)
	}
}

func (s *finishingSet) endLoss() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.losses--
}

// StopFinishingWith tells all handlers and jobs that were asked to finish to stop now, from the end
// of lease until done is called.
//
// It is for a callback that must stop its work before that lease expires. Such a callback cancels a
// context of the program's own, and waits for a call such as Serve. The call cannot tell that
// cancellation from a shutdown, and would go on starting its backlog beside the successor.
func (t *Tracker) StopFinishingWith(lease context.Context) (done func()) {
	begun := make(chan struct{})
	unfollow := context.AfterFunc(lease, func() {
		defer close(begun)
		t.finishing.beginLoss(context.Cause(lease))
	})

	return func() {
		if !unfollow() {
			<-begun
			t.finishing.endLoss()
		}
	}
}
