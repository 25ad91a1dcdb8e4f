package electionrecord

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
)

// renewalWaits are one node's waits for followers to renew their leases. A crashed process may
// have followed hundreds of jobs, and a clean-up must not wait again for each of them.
type renewalWaits struct {
	mu    sync.Mutex
	byInc map[uint64]renewalWait
}

type renewalWait struct {
	end time.Time
	// expires is soon after the last use, because the process may return and meet another outage.
	expires time.Time
}

func renewalWaitsOf(session *lease.Session) *renewalWaits {
	waits, _ := session.Shared("electionrecord.renewalWaits", func() (any, error) { // cannot fail
		return &renewalWaits{byInc: map[uint64]renewalWait{}}, nil
	})
	return waits.(*renewalWaits)
}

// remaining returns how long to wait for f, which has just been found without a lease. That is at
// most half of the time to the deadline of ctx.
func (r *renewalWaits) remaining(ctx context.Context, f Follower) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(r.byInc, func(_ uint64, w renewalWait) bool { return now.After(w.expires) })

	wait := f.recoveryTime
	if begun, ok := r.byInc[f.Inc]; ok {
		wait = max(begun.end.Sub(now), 0)
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, deadline.Sub(now)/2)
	}

	end := now.Add(wait)
	r.byInc[f.Inc] = renewalWait{end: end, expires: end.Add(f.recoveryTime)}
	return wait
}
