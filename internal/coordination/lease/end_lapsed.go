package lease

import (
	"context"
	"time"
)

// A crashed process keeps its PID, and so its claims, until another process has watched its session for a
// whole lease. Normally the coordinator does that. But a fabric may consist only of short-lived processes
// that do not wait for a holder, and all of them would find the claim taken. So these processes end such a
// holder themselves.

// lapseCheckTimeout limits the reads that show whether a holder's lease has expired.
const lapseCheckTimeout = 2 * time.Second

// EndLapsed ends the holder of the claim key if its lease has expired on the server's clock and nobody has
// ended it yet. Like any challenge, that takes the holder's whole lease. EndLapsed reports whether the
// holder is over now. It returns false at once if there is no such holder, and as soon as the holder renews
// its lease.
func (s *Session) EndLapsed(ctx context.Context, key string) bool {
	readCtx, cancel := context.WithTimeout(ctx, lapseCheckTimeout)
	defer cancel()
	e, err := s.b.Get(readCtx, key)
	if err != nil || e.Value == nil {
		return false
	}
	r, err := ParseClaim(e)
	if err != nil || !r.Held() || r.PID == s.cfg.PID {
		return false
	}
	last, alive, err := AliveAs(readCtx, s.b, r.PID)
	if err != nil || alive {
		return false
	}
	c := s.Challenger(r.PID, r.Inc)
	if over, err := c.readClaim(readCtx); err != nil || over {
		return over
	}
	lease := last.Lease()
	if last.Inc != r.Inc {
		lease = c.leaseWithoutSession()
	}
	s.cfg.Logger.Warn("the last holder seems to have crashed: waiting one lease to make sure", "pid", r.PID, "key", key, "lease", lease)
	ctx, cancel = context.WithTimeout(ctx, 2*lease+lapseCheckTimeout) // in case the server becomes unavailable
	defer cancel()
	return s.awaitExpiryUnlessRenewed(ctx, r.PID, r.Inc) == nil
}

// awaitExpiryUnlessRenewed is awaitExpiry, but returns [ErrTaken] at the first renewal.
func (s *Session) awaitExpiryUnlessRenewed(ctx context.Context, pid string, inc uint64) error {
	return s.awaitExpiry(ctx, pid, inc, func() error { return ErrTaken })
}
