package lease

import (
	"context"
	"time"
)

// A process that has crashed keeps its PID, and with it its claims, until another process has watched its session for a
// lease. The coordinator does that. But a fabric may have only processes that come for a moment, and do not wait for a
// holder. Each of them would find the claim taken, for ever. So they end such a holder themselves.

// lookWithin is how long the reads may take that tell whether a holder's lease has run out.
const lookWithin = 2 * time.Second

// EndLapsed ends the holder of the claim key if its lease has run out by the server's clock, and nobody has ended it. The
// call then takes the holder's lease, as for every challenger. EndLapsed reports whether that holder is over now. It returns false at
// once if there is no such holder, and as soon as the holder renews its lease.
func (s *Session) EndLapsed(ctx context.Context, key string) bool {
	look, cancel := context.WithTimeout(ctx, lookWithin)
	defer cancel()
	e, err := s.b.Get(look, key)
	if err != nil || e.Value == nil {
		return false
	}
	r, err := ParseClaim(e)
	if err != nil || !r.Held() || r.PID == s.cfg.PID {
		return false
	}
	last, alive, err := AliveAs(look, s.b, r.PID)
	if err != nil || alive {
		return false
	}
	if over, err := s.IsOver(look, r.PID, r.Inc); err != nil || over {
		return over
	}
	lease := last.Lease()
	if last.Inc != r.Inc {
		lease = s.b.Longest()
	}
	s.cfg.Logger.Warn("the last holder seems to have crashed: making sure of that takes its lease", "pid", r.PID, "key", key, "lease", lease)
	ctx, cancel = context.WithTimeout(ctx, 2*lease+lookWithin) // in case the server goes away
	defer cancel()
	return s.outliveSilent(ctx, r.PID, r.Inc) == nil
}

// outliveSilent is outlive, but returns [ErrTaken] at the first sign of life.
func (s *Session) outliveSilent(ctx context.Context, pid string, inc uint64) error {
	return s.outlive(ctx, pid, inc, func() error { return ErrTaken })
}
