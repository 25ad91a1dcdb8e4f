package lease

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// releasePID cleans up after a failed Start. If Start had taken the PID, it writes that the PID is free, so
// that the next Start need not wait for a lease that nobody holds.
func (s *Session) releasePID(ctx context.Context) {
	s.mu.Lock()
	inc := s.inc
	s.mu.Unlock()
	if inc == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if err := s.writeLeft(ctx, inc); err != nil {
		s.cfg.Logger.Debug("cannot release the PID: it stays taken until the lease expires", "pid", s.cfg.PID, "err", err)
	}
}

// writeLeft writes that incarnation inc of this session has left.
func (s *Session) writeLeft(ctx context.Context, inc uint64) error {
	r := PIDRecord{
		Key: bucketkey.PIDClaim(s.cfg.PID), State: stateLeft, PID: s.cfg.PID, Inc: inc,
		Host: s.cfg.Host, Since: time.Now().UTC(), Failure: s.failures.leaveFailure(), Proc: s.processID, Nonce: nuid.Next(),
		Removed: IsRemoval(s.cfg.Meta),
	}

	// Like its session, the record states no work for a process that has never renewed its lease.
	s.mu.Lock()
	if s.sentRenewals > 0 && !s.cfg.Guest {
		r.Work = s.workDigest.String()
	}
	s.mu.Unlock()

	return s.writeRelease(ctx, r.Key, inc, encode(r), leftPIDTTL)
}

// writeRelease replaces our record of key, which has the revision rev, with value, which says that the key
// is free. It also succeeds if another process already has the key. It retries temporary errors, such as a
// full disk, until ctx ends, because nobody else can take the key while this session lives.
//
// A deposed server may not have our record, and refuse the write for that reason. So a refusal is believed
// only if there is a newer record or another bucket, or if the refusals have lasted for two leases, and
// longer than a server can be stale.
func (s *Session) writeRelease(ctx context.Context, key string, rev uint64, value []byte, ttl time.Duration) error {
	var refused time.Time // the first refusal in a row
	for n := 0; ; n++ {
		_, err := s.b.Settle(ctx, key, rev, value, ttl)
		switch {
		case err == nil, errors.Is(err, kv.ErrUnknown), errors.Is(err, kv.ErrPermission):
			return err
		case !errors.Is(err, kv.ErrRefused):
			refused = time.Time{}
		case refused.IsZero():
			refused = time.Now()
		}
		e, readErr := s.b.Get(ctx, key)
		refusedForLong := !refused.IsZero() && time.Since(refused) > max(2*s.cfg.Lease, s.b.StaleWindow())
		switch {
		case readErr == nil && e.Rev > rev: // a newer record has replaced ours
			return nil
		case s.b.LostSince(ctx, rev): // ours was lost with the bucket
			return nil
		case refusedForLong: // no server stays stale for that long
			return nil
		}
		if n == 0 && refused.IsZero() {
			s.cfg.Logger.Warn("cannot release a key yet: retrying", "pid", s.cfg.PID, "key", key, "err", err)
		}
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			return fmt.Errorf("%w: %v", waitErr, err)
		}
	}
}

// Fail ends the session without writing a record. Call it when the connection is permanently closed.
func (s *Session) Fail(cause error) { s.fail(cause); s.cancelLifetime() }

func (s *Session) fail(cause error) {
	s.beginLeaving(cause)
	s.state.Update(func(st State) (State, bool) {
		if st.Hold != nil {
			st.Hold.end(cause)
		}
		return State{Err: cause, Ended: true}, !st.Ended
	})
}

// releaseContext returns the context for releasing a claim. It is canceled when the session ends, or one
// lease after the session began to leave (counted from the call, if that is later). After that time, other
// processes can free the claim themselves.
func (s *Session) releaseContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(s.lifetime)
	stop := context.AfterFunc(s.leaving, func() {
		timer := time.AfterFunc(s.cfg.Lease, cancel)
		context.AfterFunc(ctx, func() { timer.Stop() })
	})
	return ctx, func() { stop(); cancel() }
}

// FinishWork is the first step of Leave: it asks all work to finish, and waits for it.
func (s *Session) FinishWork(ctx context.Context) error {
	s.beginLeaving(ErrLeft)
	return s.work.wait(ctx)
}

// Leave ends all grants of the session, and waits for the work under them and for the grace of unreleased
// grants. It then writes that the PID is free, retrying for at most one lease. If ctx ends before the work
// has stopped, Leave writes nothing and lets the lease expire. Leave returns when all goroutines of the
// session have exited.
func (s *Session) Leave(ctx context.Context) error {
	err := s.FinishWork(ctx)
	st := s.state.Get()
	s.fail(ErrLeft) // before the record is sent, so that no validity check succeeds after that
	s.stopGoroutines()
	s.mu.Lock()
	inc := s.inc // the goroutines that take the PID have ended
	s.mu.Unlock()
	if err != nil || s.cfg.Passive || st.Ended {
		return err
	}
	// Other processes free the PID when our lease expires, so retrying for longer gains nothing. Without a
	// lease they do so even sooner.
	timeout := s.cfg.Lease
	if st.Hold == nil {
		timeout = min(timeout, time.Second)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return s.writeLeft(ctx, inc)
}

// maxShortLivedAge is the age up to which a member counts as short-lived. It is twice the interval
// of a coordinator's sweeps.
const maxShortLivedAge = 10 * time.Minute

// SweepAfterLeave deletes the replaced pages of the long records that this process has stored,
// including the pages of earlier writers. A coordinator does that too, but a fabric of short-lived
// processes has none that runs long enough. A guest sweeps at any age, because it never
// coordinates, so its age says nothing about the fabric's coordinators.
func (s *Session) SweepAfterLeave(ctx context.Context) {
	mayLackCoordinator := s.cfg.Guest || time.Since(s.startedAt) < maxShortLivedAge
	if s.Candidate() && mayLackCoordinator {
		s.b.Pages().SweepWrittenKeys(ctx)
	}
}

// spawn runs f in a goroutine that Leave waits for. After Leave, it runs f in the caller's goroutine, where
// f returns at once because the session's lifetime has ended.
func (s *Session) spawn(f func()) {
	s.mu.Lock()
	if !s.closed {
		s.wg.Go(f)
		f = func() {}
	}
	s.mu.Unlock()
	f()
}

// stopGoroutines cancels the session's goroutines and waits for them.
func (s *Session) stopGoroutines() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancelLifetime()
	s.wg.Wait()
}

// A workGroup counts the work that Leave waits for. Unlike a sync.WaitGroup, it can be waited for with a
// context.
type workGroup struct {
	mu   sync.Mutex // guards the fields below
	n    int
	idle chan struct{} // closed when n falls to 0

	awaited  bool // wait was called
	finished bool // n has been 0 since then, so later work may not be waited for
}

// Enter registers work under the session. Leave waits until the caller has called exit.
func (s *Session) Enter() (exit func()) {
	w := &s.work
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.n == 0 {
		w.idle = make(chan struct{})
	}
	w.n++
	return sync.OnceFunc(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.n--
		if w.n == 0 {
			w.finished = w.awaited
			close(w.idle)
		}
	})
}

// AwaitsWork reports whether the session will keep its lease for all work that has called Enter
// so far, even if it has begun to leave.
func (s *Session) AwaitsWork() bool {
	if cause := context.Cause(s.leaving); cause != nil && !errors.Is(cause, ErrLeft) {
		return false
	}
	s.work.mu.Lock()
	defer s.work.mu.Unlock()
	return !s.work.finished
}

func (w *workGroup) wait(ctx context.Context) error {
	w.mu.Lock()
	idle, n := w.idle, w.n
	w.awaited = true
	w.finished = w.finished || n == 0
	w.mu.Unlock()
	if n == 0 {
		return nil
	}
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
