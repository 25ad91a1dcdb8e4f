package lease

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// retryChallenge is how long a challenger waits after a challenge that failed.
const retryChallenge = 50 * time.Millisecond

// A Challenger watches one incarnation of one PID, and ends the incarnation when its lease has run out. Only one
// goroutine may use a Challenger.
type Challenger struct {
	s   *Session
	pid string
	inc uint64
	// born is when the Challenger began. A record that was learned of before may belong to an earlier
	// incarnation, so its time counts from born.
	born time.Time
	v    Silence
	// trouble is why the last attempt to end the incarnation failed.
	trouble error
}

// Challenger returns a challenger of incarnation inc of pid. The caller has seen that this incarnation holds the PID.
func (s *Session) Challenger(pid string, inc uint64) *Challenger {
	return &Challenger{s: s, pid: pid, inc: inc, born: time.Now()}
}

// See takes an entry of the PID's session. An entry without a value means that there is no session. See reports
// whether the entry is a sign of life.
func (w *Challenger) See(e kv.Entry) (renewed bool) {
	if e.Seen.Before(w.born) {
		e.Seen = w.born
	}
	// If the record is absent, foreign, or of another incarnation, the lease of this incarnation is unknown.
	// Then it may be the longest lease of the fabric.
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

// left returns how much longer the incarnation may live without another renewal.
func (w *Challenger) left() time.Duration {
	_, due := w.v.Due()
	return time.Until(due)
}

// Challenge ends the incarnation if its lease has run out. It reports whether the incarnation is over. If not,
// the caller calls Challenge again after wait.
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
		return false, wait // an outage has put the challenge off
	}
	// The feed may have missed a renewal, and anybody can publish on it. So the record decides.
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
		w.v.Postpone(time.Now()) // the store does not answer us, and perhaps it does not answer the holder either
	}
	return false, retryChallenge
}

// markDead marks incarnation inc of pid as dead, if guard is still the newest record of its key. last is the session, as
// it was read. The caller must have watched it for as long as a [Silence] demands, or must know that the process has ended.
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

// outlive waits until incarnation inc of pid is over, and ends it when its lease has run out. If alive is not
// nil, outlive calls it at the first sign of life, and returns its error. outlive also returns an error if the
// server does not permit this process to end the incarnation, or if the bucket is lost.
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
		vanished := false // there is no claim any more, as in another bucket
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
