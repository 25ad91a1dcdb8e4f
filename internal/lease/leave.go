package lease

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// giveBack is called after Start has failed. If Start had taken the PID, giveBack writes that the PID is
// free. So the next Start does not have to wait for a lease that nobody holds.
func (s *Session) giveBack(ctx context.Context) {
	s.mu.Lock()
	inc := s.inc
	s.mu.Unlock()
	if inc == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if err := s.writeLeft(ctx, inc); err != nil {
		s.cfg.Logger.Debug("PID not given back", "pid", s.cfg.PID, "err", err)
	}
}

// writeLeft writes that incarnation inc of this session has left.
func (s *Session) writeLeft(ctx context.Context, inc uint64) error {
	r := PIDRecord{
		Key: KeyPID(s.cfg.PID), State: stateLeft, PID: s.cfg.PID, Inc: inc,
		Host: s.cfg.Host, Since: time.Now().UTC(), Proc: s.proc, Nonce: nuid.Next(),
	}
	return s.yield(ctx, r.Key, inc, encode(r), keepLeft)
}

// yield writes value over our record of key, which has the revision rev. value says that the key is free. If
// another process already has the key, yield is done, too. After an error that may pass, such as a full disk,
// yield tries again until ctx ends: nobody else can take the key while we live.
//
// A server that was deposed may not know our record, and refuse the write for that reason. So yield accepts a
// refusal only if there is a newer record or another bucket, or if the refusals have gone on for two leases.
func (s *Session) yield(ctx context.Context, key string, rev uint64, value []byte, ttl time.Duration) error {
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
		if readErr == nil && e.Rev > rev || s.b.Lost(ctx, rev) || !refused.IsZero() && time.Since(refused) > 2*s.cfg.Lease {
			return nil
		}
		if n == 0 && refused.IsZero() {
			s.cfg.Logger.Warn("cannot give a key back yet: trying again", "pid", s.cfg.PID, "key", key, "err", err)
		}
		if waitErr := pause.Backoff(ctx, n); waitErr != nil {
			return fmt.Errorf("%w: %v", waitErr, err)
		}
	}
}

// Fail ends the session without writing a record. Call it when the connection is closed for good.
func (s *Session) Fail(cause error) { s.fail(cause); s.kill() }

func (s *Session) fail(cause error) {
	s.leave(cause)
	s.state.Update(func(st State) (State, bool) {
		if st.Hold != nil {
			st.Hold.end(cause)
		}
		return State{Err: cause, Ended: true}, !st.Ended
	})
}

// parting returns a context for the release of a claim. It ends with the session. If the session leaves, the
// context ends one lease after the session began to leave, or one lease after the call if that is later. When
// our lease has run out, other processes free the claim.
func (s *Session) parting() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(s.life)
	stop := context.AfterFunc(s.leaving, func() {
		timer := time.AfterFunc(s.cfg.Lease, cancel)
		context.AfterFunc(ctx, func() { timer.Stop() })
	})
	return ctx, func() { stop(); cancel() }
}

// Leave ends all grants of the session. It waits for the work under them, and for the grace of the grants
// that nobody released. Then it writes that the PID is free. It tries that for one lease at most. If ctx ends
// before the work has ended, Leave writes nothing, and the lease runs out. Leave returns when all goroutines
// of the session have ended. A second call waits for the first one.
func (s *Session) Leave(ctx context.Context) error {
	s.leave(ErrLeft)
	err := s.work.wait(ctx)
	st := s.state.Get()
	s.fail(ErrLeft) // before the record is sent, so that no validity check succeeds after that
	s.end()
	s.mu.Lock()
	inc := s.inc // the goroutines that take the PID have ended
	s.mu.Unlock()
	if err != nil || s.cfg.Passive || st.Ended {
		return err
	}
	// When our lease has run out, other processes free the PID. If we hold no lease, they do so even sooner.
	patience := s.cfg.Lease
	if st.Hold == nil {
		patience = min(patience, time.Second)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return s.writeLeft(ctx, inc)
}

// spawn runs f in a goroutine that Leave waits for. After Leave, spawn runs f in the goroutine of the caller,
// where f returns at once because life has ended.
func (s *Session) spawn(f func()) {
	s.mu.Lock()
	if !s.closed {
		s.wg.Go(f)
		f = func() {}
	}
	s.mu.Unlock()
	f()
}

// end stops the session's goroutines and waits for them.
func (s *Session) end() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.kill()
	s.wg.Wait()
}

// workers counts the work that Leave waits for.
type workers struct {
	mu   sync.Mutex // guards the fields below
	n    int
	idle chan struct{} // closed when n falls to 0
}

// Enter notes that work under the session begins. Leave waits until the caller has called exit.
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
		if w.n--; w.n == 0 {
			close(w.idle)
		}
	})
}

func (w *workers) wait(ctx context.Context) error {
	w.mu.Lock()
	idle, n := w.idle, w.n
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
