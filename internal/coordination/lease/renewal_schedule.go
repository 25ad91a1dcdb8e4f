package lease

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// RenewEarly says that the process holds something that ends grace before its lease does. Until
// stop is called, the session renews as early as that needs to outlast an election among the
// bucket's replicas: see replicatedRenewInterval. This never moves a deadline, so safety does not
// depend on it. stop is idempotent.
//
// A shorter grace would cost no writes, but work relies on it to stop.
func (s *Session) RenewEarly(grace time.Duration) (stop func()) {
	if !needsEarlyRenewal(s.cfg.Lease, grace) {
		return func() {}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.graces[grace]++
	s.graceAdded.Set()

	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.graces[grace]--
		if s.graces[grace] == 0 {
			delete(s.graces, grace)
		}
	})
}

// longestGrace returns the longest grace for which RenewEarly is in effect, or 0.
func (s *Session) longestGrace() (longest time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for grace := range s.graces {
		longest = max(longest, grace)
	}
	return longest
}

// renewalSchedule returns the longest time between two renewals, and the tick on which they are
// sent.
func (s *Session) renewalSchedule() (interval, tick time.Duration) {
	lease := s.cfg.Lease
	if !s.b.IsReplicated() {
		return renewInterval(lease), renewalTick(lease)
	}
	if grace := s.longestGrace(); grace > 0 {
		// Rounding down to the coarse tick of a long lease could halve the interval.
		return replicatedRenewInterval(lease, grace), renewalTick(DefaultLease)
	}
	return replicatedRenewInterval(lease, 0), renewalTick(lease)
}

// awaitNextRenewal waits until the next renewal is due, and returns false if the session has ended.
// trip is the duration of the last renewal; it shortens the wait, because the lease counts from
// when that renewal was sent.
func (s *Session) awaitNextRenewal(trip time.Duration) bool {
	began := time.Now()
	jitter := rand.N(16) == 0 // so that processes that started together drift apart
	for {
		wait, tick := s.renewalSchedule()
		if trip > tick {
			wait -= trip
		}
		if jitter {
			wait -= tick
		}
		if wait < tick {
			return s.lifetime.Err() == nil
		}

		due := began.Add(pause.UntilTick(began, wait, tick))
		select {
		case <-s.lifetime.Done():
			return false
		case <-s.renewNow:
			return true
		case <-time.After(time.Until(due)):
			return true
		case <-s.graceAdded:
		}
	}
}

// UntilRenewalTick returns the delay until the last renewal tick within d. Periodic work at that moment shares a
// wake-up with the renewals, in this process and in the server.
func (s *Session) UntilRenewalTick(d time.Duration) time.Duration {
	return pause.UntilTick(time.Now(), d, renewalTick(s.cfg.Lease))
}
