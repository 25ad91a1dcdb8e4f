package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// startIncarnation takes the PID and writes the first record of the session. That ends this process's
// previous incarnation, if any.
func (s *Session) startIncarnation(ctx context.Context) (*Hold, error) {
	var refusal error // the latest error response of JetStream

	// Unlike pause.Retry, this reopens a lost bucket between two attempts, and its error keeps an
	// earlier refusal.
	for n := 0; ; n++ {
		inc, err := s.takePID(ctx)
		if err == nil {
			var hold *Hold
			if hold, err = s.writeFirstSession(ctx, inc); err == nil {
				return hold, nil
			}
		}
		_, held := errors.AsType[*HeldError](err)
		_, foreign := errors.AsType[*ForeignError](err)
		_, denied := errors.AsType[*kv.PermissionError](err)
		switch {
		case held, foreign, denied:
			return nil, err
		case kv.IsAPIError(err):
			refusal = err
		case ctx.Err() != nil && refusal != nil: // ctx has cut this attempt short, so err names no cause
			err = fmt.Errorf("%w; before that: %w", err, refusal)
		}
		if cause := context.Cause(ctx); cause != nil {
			if !errors.Is(err, cause) { // the error of an unanswered write does not wrap it
				err = fmt.Errorf("%w: %w", cause, err)
			}
			return nil, err
		}
		if errors.Is(err, kv.ErrReplaced) || errors.Is(err, kv.ErrNoBucket) {
			if err := s.b.Open(ctx); err != nil {
				return nil, err
			}
		}
		s.cfg.Logger.Debug("cannot take the PID yet", "pid", s.cfg.PID, "err", err)
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			return nil, fmt.Errorf("%w: %w", waitErr, err)
		}
	}
}

// takePID takes the claim of the PID for this process, and returns the new incarnation.
func (s *Session) takePID(ctx context.Context) (uint64, error) {
	key := bucketkey.PIDClaim(s.cfg.PID)
	var removed uint64 // the revision of a delete marker whose holder's lease has been waited for
	refusals := 0
	for {
		e, err := s.readPIDClaim(ctx)
		if err != nil {
			return 0, err
		}
		prev := ""
		if e.Value != nil {
			r, err := ParsePID(e)
			if err != nil {
				return 0, err
			}
			if r.Held() && r.Proc != s.processID {
				if err := s.awaitPreviousHolder(ctx, e, r); err != nil {
					return 0, err
				}
				s.b.RecheckOpen() // the bucket may have been recreated during the wait, and this process gets no signals yet
				continue
			}
			prev = r.State
			if r.Failure != nil {
				s.inheritFailure(*r.Failure)
			}
		} else if e.Rev > removed { // the claim was deleted, and its holder may still be alive
			last, err := s.b.Get(ctx, bucketkey.Session(s.cfg.PID))
			if err == nil { // the holder can no longer renew its lease, but trusts it until it expires
				err = pause.For(ctx, expiryWait(s.leaseOf(last)))
			}
			if err != nil {
				return 0, err
			}
			removed = e.Rev
			continue
		}
		r := PIDRecord{
			Key: key, State: stateHeld, PID: s.cfg.PID, Host: s.cfg.Host, LeaseMS: s.cfg.Lease.Milliseconds(),
			Since: s.startedAt, Prev: prev, Process: thisProcess(), Proc: s.processID, Nonce: nuid.Next(),
		}
		inc, err := s.b.Settle(ctx, key, e.Rev, encode(r), 0)
		if errors.Is(err, kv.ErrRefused) && !errors.Is(err, kv.ErrReplaced) {
			// Another process was faster, and the next read shows which. If that repeats, the reads may be stale.
			refusals++
			if refusals > 1 {
				if err := pause.Backoff(ctx, refusals-2); err != nil {
					return 0, err
				}
			}
			continue
		}
		if err != nil {
			return 0, err
		}
		s.mu.Lock()
		s.inc = inc
		s.mu.Unlock()
		return inc, nil
	}
}

// readPIDClaim reads the claim of this session's PID. The first call returns Config.Claim instead, if that is set.
func (s *Session) readPIDClaim(ctx context.Context) (kv.Entry, error) {
	if e := s.cfg.Claim; e != nil {
		s.cfg.Claim = nil
		return *e, nil
	}
	return s.b.Get(ctx, bucketkey.PIDClaim(s.cfg.PID))
}

// leaseOf returns the lease that the session e states. If e is not a session, it returns the
// longest lease that this process knows of.
func (s *Session) leaseOf(e kv.Entry) time.Duration {
	if r, err := ParseSession(e); err == nil {
		return r.Lease()
	}
	return s.longestLease()
}

// awaitPreviousHolder waits until the incarnation that has the PID is over. claim is the entry of r. If
// that incarnation renews its session, the error is a [*HeldError].
func (s *Session) awaitPreviousHolder(ctx context.Context, claim kv.Entry, r PIDRecord) error {
	absent := s.cfg.Absent != nil && s.cfg.Absent()
	silent := s.cfg.Silent
	s.cfg.Absent, s.cfg.Silent = nil, nil // they apply only to the first process that is found under the PID
	held := &HeldError{PID: r.PID, Host: r.Host, Since: r.Since, Process: r.OSPID()}
	if s.cfg.SharedPID && !absent {
		return held
	}
	last, err := s.b.Get(ctx, bucketkey.Session(r.PID))
	if err != nil {
		return err
	}
	exited := absent && s.cfg.Ended(r) // markExited says why both are needed
	if exited && s.markExited(ctx, r.PID, claim, last) {
		return nil
	}

	lease := cmp.Or(r.Lease(), s.leaseOf(last))
	severity, text := slog.LevelWarn, "waiting for the lease of the process that had this PID: nothing proves that it has ended"
	if !absent {
		text = "another process has this PID: waiting until it renews its lease, or loses it"
		if renewInterval(lease) < 2*time.Second { // the error will say so in a moment
			severity = slog.LevelInfo
		}
	}
	s.cfg.Logger.Log(ctx, severity, text, "pid", r.PID, "host", r.Host, "lease", lease)
	err = s.awaitExpiry(ctx, r.PID, claim.Rev, refuseOnRenewal(held, lease, silent))
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the process on %s that had this PID keeps it for its lease of %v: wait that long, or take another PID if this one has no mailbox: %w", r.Host, lease, err)
	}
	return err
}

// refuseOnRenewal returns the function that awaitExpiry calls for each renewal of the PID's holder.
// A route or a stream's leader can hold back the last renewals of a process that then crashes, and
// store them together after its successor has started. So a silent holder counts as alive only if
// its renewals continue.
func refuseOnRenewal(held *HeldError, lease time.Duration, silent func() bool) func() error {
	var first time.Time
	return func() error {
		if first.IsZero() {
			first = time.Now()
		}
		mayBeLate := time.Since(first) < min(renewInterval(lease)/2, time.Second)
		if mayBeLate && silent != nil && silent() {
			return nil
		}
		return held
	}
}

// markExited ends the incarnation in claim, whose process is known to have exited, and reports whether it
// succeeded. last is the session of the PID.
//
// The process ID and namespaces in the claim could also belong to a clone of this running machine, where
// the process may still be alive. So the caller also requires that the PID has no subscriber, and the
// compare-and-set requires that the session has not been renewed. If the session has expired, the claim
// itself is the guard, so the write cannot end another incarnation.
func (s *Session) markExited(ctx context.Context, pid string, claim, last kv.Entry) bool {
	guard := claim
	if isSession(last, claim.Rev) {
		guard = last
	}
	err := s.markDead(ctx, pid, claim.Rev, claim, last, guard)
	if err != nil {
		s.cfg.Logger.Debug("cannot record the exit of the process that had the PID", "pid", pid, "err", err)
	}
	return err == nil
}

// writeFirstSession writes the first session record of incarnation inc, and reads it back. The lease starts
// with the acknowledgement.
func (s *Session) writeFirstSession(ctx context.Context, inc uint64) (*Hold, error) {
	var sent Instant
	var id kv.WriteID

	// Unlike pause.Retry, this needs the number of the attempt, to look for a lost bucket now and
	// then.
	for n := 0; ; n++ {
		s.mu.Lock()
		r, gen := s.sessionRecord(inc, 1), s.metaGen
		s.mu.Unlock()
		sent = s.cfg.Clock.Now()
		try, cancel := context.WithTimeout(ctx, requestTimeout(s.cfg.Lease))
		err := s.putSession(try, r, s.attemptID(&id, n))
		cancel()
		if err == nil {
			s.recordRenewal(renewalAttempt{sent: sent, meta: gen})
			break
		}
		_, denied := errors.AsType[*kv.PermissionError](err)
		if denied || errors.Is(err, kv.ErrRefused) || ctx.Err() != nil {
			return nil, err
		}
		if s.b.IsLostAfterFailure(ctx, n, err) {
			return nil, fmt.Errorf("%w: %w", kv.ErrReplaced, err)
		}
		if err := pause.Backoff(ctx, n); err != nil {
			return nil, err
		}
	}
	e, err := s.b.Get(ctx, bucketkey.Session(s.cfg.PID))
	if err != nil {
		return nil, err
	}
	if r, err := ParseSession(e); err != nil || r.Inc != inc {
		return nil, fmt.Errorf("the session of %s was stored, but a read does not show it", s.cfg.PID)
	}
	hold := newHold(s.lifetime, inc, s.cfg.Lease, s.cfg.Clock, sent)
	if !hold.Valid(0) {
		return nil, fmt.Errorf("%w before it was read back", ErrLost)
	}
	s.watchHold(hold)
	return hold, nil
}
