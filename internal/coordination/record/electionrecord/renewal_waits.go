package electionrecord

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

// renewalWaits are one node's waits for followers to renew their leases. A clean-up may delete
// hundreds of jobs of as many crashed processes, and must not wait again for each of them. So all
// with the same recovery time share a wait. That covers an outage that has ended before the
// clean-up, but not a process that loses its lease during it.
type renewalWaits struct {
	mu             sync.Mutex
	byRecoveryTime map[time.Duration]renewalWait
}

type renewalWait struct {
	end time.Time
	// expires is soon after the last use, because another outage may follow.
	expires time.Time
}

func renewalWaitsOf(session *lease.Session) *renewalWaits {
	waits, _ := session.Shared("electionrecord.renewalWaits", func() (*renewalWaits, error) { // cannot fail
		return &renewalWaits{byRecoveryTime: map[time.Duration]renewalWait{}}, nil
	})
	return waits
}

// remaining returns how long to wait for a follower that has just been found without a lease. That
// is at most half of the time to the deadline of ctx.
func (r *renewalWaits) remaining(ctx context.Context, recoveryTime time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(r.byRecoveryTime, func(_ time.Duration, w renewalWait) bool { return now.After(w.expires) })

	wait := recoveryTime
	if begun, ok := r.byRecoveryTime[recoveryTime]; ok {
		wait = max(begun.end.Sub(now), 0)
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, deadline.Sub(now)/2)
	}

	end := now.Add(wait)
	r.byRecoveryTime[recoveryTime] = renewalWait{end: end, expires: end.Add(recoveryTime)}
	return wait
}
