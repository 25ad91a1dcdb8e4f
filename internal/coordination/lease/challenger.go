package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// challengeRetryDelay is the delay before a failed challenge is retried.
const challengeRetryDelay = 50 * time.Millisecond

// A Challenger watches the session of one incarnation, and marks the incarnation as dead when its lease has
// expired. It is not safe for concurrent use.
type Challenger struct {
	s   *Session
	pid string
	inc uint64
	// startedAt is when the Challenger was created. A record that was seen earlier may belong to an earlier
	// incarnation, so its silence counts only from startedAt.
	startedAt time.Time
	silence   Silence
	// seenLease is the longest lease that a session record of the incarnation has stated.
	seenLease time.Duration
	// claimLease is the incarnation's lease as readClaim has determined it, or 0.
	claimLease time.Duration
	// claim is the PID's claim as readClaim has last read it.
	claim kv.Entry
	// lastErr is why the last attempt to end the incarnation failed.
	lastErr error
	// silenceRecord watches what other challengers have seen, and silenceRecordRev is its last revision. It may be nil.
	silenceRecord    *kv.Watch
	silenceRecordRev uint64
}

// Challenger returns a challenger for incarnation inc of pid. The caller must have seen that incarnation
// hold the PID.
func (s *Session) Challenger(pid string, inc uint64) *Challenger {
	return &Challenger{s: s, pid: pid, inc: inc, startedAt: time.Now()}
}

// See processes an entry of the PID's session, and reports whether it is a renewal. An entry without a
// value means that there is no session.
func (c *Challenger) See(e kv.Entry) (renewed bool) {
	if e.Seen.Before(c.startedAt) {
		e.Seen = c.startedAt
	}

	lease := c.leaseWithoutSession()
	r, err := ParseSession(e)
	alive := err == nil && r.Inc == c.inc
	switch {
	case alive:
		lease = r.Lease()
		c.seenLease = max(c.seenLease, lease)
	case err == nil && r.Inc > c.inc: // a write that this record guards would end that incarnation
		lease = max(lease, r.Lease())
	}

	if e.Rev == c.silence.rev {
		c.silence.Amend(lease)
	}
	return c.silence.See(e.Rev, lease, e.Seen) && alive
}

// leaseWithoutSession returns the lease to assume while the session's record is absent, foreign or
// of another incarnation. It covers a guest only after readClaim.
func (c *Challenger) leaseWithoutSession() time.Duration {
	return max(c.s.b.MaxLease(), c.claimLease)
}

// readClaim reads the claim of the PID, and reports whether the incarnation is over. Otherwise it
// determines the incarnation's lease. The claim comes first, because seenLease may be from a forged
// change notification.
func (c *Challenger) readClaim(ctx context.Context) (over bool, err error) {
	e, err := c.s.b.Get(ctx, bucketkey.PIDClaim(c.pid))
	if err != nil {
		return false, err
	}

	lease := c.seenLease
	if r, err := ParsePID(e); err == nil && e.Rev == c.inc {
		lease = cmp.Or(r.Lease(), c.seenLease, c.s.longestLease())
	}
	c.claimLease = max(c.claimLease, lease)
	c.claim = e
	return isOver(e, c.inc), nil
}

// timeLeft returns how long the incarnation may still live without another renewal.
func (c *Challenger) timeLeft() time.Duration {
	return time.Until(c.silence.Due())
}

// Challenge ends the incarnation if its lease has expired, and reports whether the incarnation is over. If
// it is not, the caller should call Challenge again after wait.
func (c *Challenger) Challenge(ctx context.Context) (over bool, wait time.Duration) {
	if c.silence.since.IsZero() {
		return false, renewInterval(c.s.cfg.Lease) // nothing read yet
	}
	if wait := c.timeLeft(); wait > 0 {
		return false, wait
	}
	if !c.s.mayChallenge(&c.silence) {
		return false, challengeRetryDelay
	}
	if wait := c.timeLeft(); wait > 0 {
		return false, wait // an outage has postponed the challenge
	}

	// The caller retries soon. The retry of a read has a longer timeout, and would delay a
	// failover.
	ctx = kv.WithReadTimeout(ctx, 0)

	// Change notifications can be lost or forged, so read the session before acting. If it is
	// missing, it may have expired early, and only the claim still states the lease.
	e, err := c.s.b.Get(ctx, bucketkey.Session(c.pid))
	if err == nil && !isSession(e, c.inc) {
		over, err = c.readClaim(ctx)
	}
	c.lastErr = err
	if err != nil {
		return false, challengeRetryDelay
	}
	if over {
		return true, 0
	}
	c.See(e)
	if wait := c.timeLeft(); wait > 0 {
		return false, wait
	}

	err = c.s.markDead(ctx, c.pid, c.inc, c.claim, e, e)
	c.lastErr = err
	switch {
	case err == nil:
		return true, 0
	case errors.Is(err, kv.ErrRefused): // the holder has renewed its session, or another process has ended it
		if over, err := c.s.IsOver(ctx, c.pid, c.inc); err == nil && over {
			return true, 0
		}
	case errors.Is(err, kv.ErrPermission):
		return false, renewInterval(c.s.cfg.Lease)
	case errors.Is(err, kv.ErrUnknown):
		c.silence.Postpone(time.Now()) // the server does not reply to us, so it may not reply to the holder either
	}
	return false, challengeRetryDelay
}

// markDead marks incarnation inc of pid as dead, by a compare-and-set on the revision of guard. last is the
// session as it was read. The caller must have watched that session for as long as a [Silence] requires, or
// must know that the process has exited.
//
// If the session is absent, as after a restore, claim shows when the incarnation has joined.
func (s *Session) markDead(ctx context.Context, pid string, inc uint64, claim, last, guard kv.Entry) error {
	r := PIDRecord{
		Key: bucketkey.PIDClaim(pid), State: stateDead, PID: pid, Inc: inc,
		Host: s.cfg.Host, Since: time.Now().UTC(), Proc: s.processID, Nonce: nuid.Next(),
	}
	r.Until, r.Quiet = s.leaseEndTime(last, inc)
	if dead, err := ParseSession(last); err == nil && dead.Inc == inc {
		r.Host = dead.Host
		r.Joined = dead.Since
		r.Work = dead.Work
		r.Renewed = last.Stored.UTC()
	} else if held, err := ParsePID(claim); err == nil && claim.Rev == inc {
		r.Joined = held.Since
	}
	_, err := s.b.Put(ctx, kv.Write{Key: r.Key, Value: encode(r), GuardKey: guard.Key, GuardRev: guard.Rev, TTL: deadPIDTTL})
	if err == nil {
		s.cfg.Logger.Info("ended the lease of a process that has failed", "pid", pid, "incarnation", inc)
	}
	return err
}

// awaitExpiry waits until incarnation inc of pid is over, and ends it when its lease has expired.
// If alive is not nil, awaitExpiry calls alive at each renewal, and returns its first error.
// awaitExpiry also returns an error if this process lacks the permission to end the incarnation, or
// if the bucket is lost.
func (s *Session) awaitExpiry(ctx context.Context, pid string, inc uint64, alive func() error) error {
	return s.Challenger(pid, inc).awaitExpiry(ctx, alive)
}

// awaitExpiry is [Session.awaitExpiry] for a challenger that may have seen the session already.
func (c *Challenger) awaitExpiry(ctx context.Context, alive func() error) error {
	s := c.s
	pid, inc := c.pid, c.inc
	claim, err := s.b.WatchRecord(ctx, bucketkey.PIDClaim(pid))
	if err != nil {
		return err
	}
	defer claim.Close()
	session, err := s.b.Watch(ctx, bucketkey.Session(pid))
	if err != nil {
		return err
	}
	defer session.Close()
	var silenceStored <-chan struct{}
	if c.silenceRecord != nil {
		silenceStored = c.silenceRecord.Changed()
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		vanished := false // the PID's claim has disappeared, as it does when the bucket is recreated
		c.lastErr = nil
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-claim.Changed():
			entries, _ := claim.Take()
			for _, e := range entries {
				if isOver(e, inc) {
					return nil
				}
				vanished = e.Rev == 0
			}
		case <-session.Changed():
			entries, synced := session.Take()
			for _, e := range entries {
				if !c.See(e) || alive == nil {
					continue
				}
				if err := alive(); err != nil {
					return err
				}
			}
			if synced && c.silence.since.IsZero() {
				c.See(kv.Entry{Key: bucketkey.Session(pid), Seen: time.Now()})
			}
		case <-silenceStored:
			entries, _ := c.silenceRecord.Take()
			for _, e := range entries {
				c.silenceRecordRev = e.Rev
				c.adoptSilence(e, s.b.Age(e))
			}
		case <-timer.C:
		}
		over, wait := c.Challenge(ctx)
		if over {
			return nil
		}
		if errors.Is(c.lastErr, kv.ErrPermission) || errors.Is(c.lastErr, kv.ErrReplaced) {
			return c.lastErr
		}
		if (vanished || errors.Is(c.lastErr, kv.ErrNoBucket)) && s.b.IsLost(ctx) {
			return fmt.Errorf("%w while waiting for another process's lease", kv.ErrReplaced)
		}
		timer.Reset(wait)
	}
}
