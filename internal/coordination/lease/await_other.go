package lease

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// The functions in this file are for package lock, whose records name incarnations as claims do.

// EndIfSilent ends incarnation inc of pid unless it renews its lease, and reports whether it is over. That takes up to
// the incarnation's lease. If ctx ends first, the challenge continues in the background, so that a caller that only
// waits briefly succeeds on a later call. If this session leaves first, other processes continue it: see
// silence_record.go. Calls for the same incarnation share one challenge.
func (s *Session) EndIfSilent(ctx context.Context, pid string, inc uint64) (over bool, err error) {
	wait, _ := s.joinSharedWait(waitKey{waitForSilence, pid, inc}, func(ctx context.Context) error {
		return s.Challenger(pid, inc).awaitRenewalOrExpiry(ctx)
	})
	select {
	case <-wait.done:
		if errors.Is(wait.err, ErrTaken) {
			return false, nil
		}
		return wait.err == nil, wait.err
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
}

// awaitRenewalOrExpiry returns [ErrTaken] when the incarnation has renewed its lease, and nil when it is over. Watches
// cost subscriptions and several reads, so it starts them only when a renewal is overdue. A live incarnation costs two
// reads.
func (c *Challenger) awaitRenewalOrExpiry(ctx context.Context) error {
	s := c.s
	e, err := s.b.Get(ctx, bucketkey.Session(c.pid))
	if err != nil {
		return err
	}
	c.See(e)
	if wait := overdueAfter(c.silence.lease) - s.b.Age(e); wait > 0 && isSession(e, c.inc) {
		if err := pause.For(ctx, wait); err != nil {
			return err
		}
		if e, err = s.b.Get(ctx, bucketkey.Session(c.pid)); err != nil {
			return err
		}
		if c.See(e) {
			return ErrTaken
		}
	}
	if over, err := c.readClaim(ctx); over || err != nil {
		return err
	}
	c.See(e) // with the lease from the claim, if the session is missing
	c.silenceRecord, err = s.b.WatchRecord(ctx, bucketkey.Silence(c.pid))
	if err != nil {
		return err
	}
	defer c.silenceRecord.Close()
	err = c.awaitExpiry(ctx, func() error { return ErrTaken })
	if err != nil && ctx.Err() != nil {
		c.storeSilence(ctx)
	}
	return err
}

// LongestWait returns how long it takes until every lease that is no longer renewed has expired, if it is not longer
// than the fabric's longest lease or than this session's.
func (s *Session) LongestWait() time.Duration { return expiryWait(s.longestLease()) }

// longestLease returns the lease to assume for a holder if no record states it. Guests may exceed
// the fabric's longest lease, but those that compete for the same thing usually have the same one.
func (s *Session) longestLease() time.Duration { return max(s.b.MaxLease(), s.cfg.Lease) }

// GuestWait returns how much longer a guest with this session's lease may trust something that it got from a lost or
// rolled-back bucket. Such a bucket stays closed only for the fabric's longest lease, which a guest may exceed.
func (s *Session) GuestWait(ctx context.Context) (time.Duration, error) {
	if s.cfg.Lease <= s.b.MaxLease() {
		return 0, nil
	}
	open, err := s.b.Get(ctx, bucketkey.Open)
	if err != nil {
		return 0, err
	}
	openedAt, reopened := kv.Reopened(open)
	if !reopened {
		return 0, nil
	}
	now, err := s.b.Clock(ctx)
	return max(s.cfg.Lease-max(now.Sub(openedAt), 0), 0), err
}

// Go runs f in a goroutine. When the session has left, the context of f is canceled, and Leave waits for f. If the
// session has left already, Go calls f directly, so the caller must not hold a mutex that f needs.
func (s *Session) Go(f func(ctx context.Context)) { s.spawn(func() { f(s.lifetime) }) }

// ProvesOver reports whether claim, which was read from the key of a PID's claim, proves that the
// incarnation inc of that PID is over.
func ProvesOver(claim kv.Entry, inc uint64) bool { return isOver(claim, inc) }
