package lease

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// challengeRetryDelay is the delay before a failed challenge is retried.
const retryChallenge = 50 * time.Millisecond

// A Challenger watches the session of one incarnation, and marks the incarnation as dead when its lease has
// expired. It is not safe for concurrent use.
type Challenger struct {
	s   *Session
	pid string
	inc uint64
	// startedAt is when the Challenger was created. A record that was seen earlier may belong to an earlier
	// incarnation, so its silence counts only from startedAt.
	born time.Time
	v    Silence
	// lastErr is why the last attempt to end the incarnation failed.
	trouble error
}

// Challenger returns a challenger for incarnation inc of pid. The caller must have seen that incarnation
// hold the PID.
func (s *Session) Challenger(pid string, inc uint64) *Challenger {
	return &Challenger{s: s, pid: pid, inc: inc, born: time.Now()}
}

// See processes an entry of the PID's session, and reports whether it is a renewal. An entry without a
// value means that there is no session.
func (w *Challenger) See(e kv.Entry) (renewed bool) {
	if e.Seen.Before(w.born) {
		e.Seen = w.born
	}
	// If the record is absent, foreign or of another incarnation, the lease is unknown, so assume the
	// fabric's longest.
	lease := w.s.b.Longest()
	r, err := ParseSession(e)
	alive := err == nil && r.Inc == w.inc
	if alive {
		lease = r.Lease()
	}
	if e.Rev == w.v.rev {
		w.v.Amend(lease)
	}
	return w.v.See(e.Rev, lease, e.Seen) && alive
}

// timeLeft returns how long the incarnation may still live without another renewal.
func (w *Challenger) left() time.Duration {
	_, due := w.v.Due()
	return time.Until(due)
}

// Challenge ends the incarnation if its lease has expired, and reports whether the incarnation is over. If
// it is not, the caller should call Challenge again after wait.
func (w *Challenger) Challenge(ctx context.Context) (over bool, wait time.Duration) {
	if w.v.since.IsZero() {
		return false, renewEvery(w.s.cfg.Lease) // nothing read yet
	}
	if wait := w.left(); wait > 0 {
		return false, wait
	}
	if !w.s.mayChallenge(&w.v) {
		return false, retryChallenge
	}
	if wait := w.left(); wait > 0 {
		return false, wait // an outage has postponed the challenge
	}
	// Change notifications can be lost or forged, so read the session before acting.
	e, err := w.s.b.Get(ctx, KeySession(w.pid))
	if w.trouble = err; err != nil {
		return false, retryChallenge
	}
	w.See(e)
	if wait := w.left(); wait > 0 {
		return false, wait
	}
	err = w.s.markDead(ctx, w.pid, w.inc, e, e)
	w.trouble = err
	switch {
	case err == nil:
		return true, 0
	case errors.Is(err, kv.ErrRefused): // the holder has renewed its session, or another process has ended it
		if over, err := w.s.IsOver(ctx, w.pid, w.inc); err == nil && over {
			return true, 0
		}
	case errors.Is(err, kv.ErrPermission):
		return false, renewEvery(w.s.cfg.Lease)
	case errors.Is(err, kv.ErrUnknown):
		w.v.Postpone(time.Now()) // the server does not reply to us, so it may not reply to the holder either
	}
	return false, retryChallenge
}

// markDead marks incarnation inc of pid as dead, by a compare-and-set on the revision of guard. last is the
// session as it was read. The caller must have watched that session for as long as a [Silence] requires, or
// must know that the process has exited.
func (s *Session) markDead(ctx context.Context, pid string, inc uint64, last, guard kv.Entry) error {
	r := PIDRecord{
		Key: KeyPID(pid), State: stateDead, PID: pid, Inc: inc,
		Host: s.cfg.Host, Since: time.Now().UTC(), Proc: s.proc, Nonce: nuid.Next(),
	}
	r.Until, r.Quiet = s.until(last, inc)
	if dead, err := ParseSession(last); err == nil && dead.Inc == inc {
		r.Host = dead.Host
	}
	_, err := s.b.Put(ctx, kv.Write{Key: r.Key, Value: encode(r), GuardKey: guard.Key, GuardRev: guard.Rev, TTL: keepDead})
	if err == nil {
		s.cfg.Logger.Info("ended a session", "pid", pid, "rev", inc)
	}
	return err
}

// awaitExpiry waits until incarnation inc of pid is over, and ends it when its lease has expired. If alive
// is not nil, awaitExpiry calls it at the first renewal and returns its error. It also returns an error if
// this process lacks the permission to end the incarnation, or if the bucket is lost.
func (s *Session) outlive(ctx context.Context, pid string, inc uint64, alive func() error) error {
	claim, err := s.b.WatchRecord(ctx, KeyPID(pid))
	if err != nil {
		return err
	}
	defer claim.Close()
	session, err := s.b.Watch(ctx, KeySession(pid))
	if err != nil {
		return err
	}
	defer session.Close()
	w := s.Challenger(pid, inc)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		vanished := false // the PID's claim has disappeared, as it does when the bucket is recreated
		w.trouble = nil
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
				if w.See(e) && alive != nil {
					return alive()
				}
			}
			if synced && w.v.since.IsZero() {
				w.See(kv.Entry{Key: KeySession(pid), Seen: time.Now()})
			}
		case <-timer.C:
		}
		over, wait := w.Challenge(ctx)
		if over {
			return nil
		}
		if errors.Is(w.trouble, kv.ErrPermission) || errors.Is(w.trouble, kv.ErrReplaced) {
			return w.trouble
		}
		if (vanished || errors.Is(w.trouble, kv.ErrNoBucket)) && s.b.Gone(ctx) {
			return fmt.Errorf("%w while a process was waited for", kv.ErrReplaced)
		}
		timer.Reset(wait)
	}
}
