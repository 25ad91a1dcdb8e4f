package lease

import "context"

// A sharedWait is one wait that serves several acquisitions of a session. If a process leads a thousand
// elections, a candidate in all of them watches that process once, and ends its incarnation with one write.
type sharedWait struct {
	done    chan struct{} // closed when err is set
	err     error
	stop    context.CancelFunc
	waiters int // guarded by Session.mu
}

// A waitKey identifies a sharedWait: which event of which incarnation it waits for.
type waitKey struct {
	kind string // one of the constants below
	pid  string
	inc  uint64
}

const (
	waitForExpiry  = "expiry"
	waitForSilence = "expiry or renewal"
	waitForEnd     = "end"
	waitForExit    = "exit"
)

// joinSharedWait returns the shared wait for t. If there is none, it starts one that runs do. The wait runs
// until do returns, or until every caller has called leave. Call leave exactly once.
func (s *Session) joinSharedWait(t waitKey, do func(ctx context.Context) error) (e *sharedWait, leave func()) {
	s.mu.Lock()
	e = s.sharedWaits[t]
	begins := e == nil
	if begins {
		e = &sharedWait{done: make(chan struct{})}
		s.sharedWaits[t] = e
	}
	e.waiters++
	var ctx context.Context
	if begins {
		ctx, e.stop = context.WithCancel(s.lifetime)
	}
	s.mu.Unlock()
	if begins {
		s.spawn(func() {
			defer e.stop()
			e.err = do(ctx)
			s.mu.Lock()
			s.dropSharedWait(t, e)
			s.mu.Unlock()
			close(e.done)
		})
	}
	return e, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		e.waiters--
		if e.waiters == 0 {
			s.dropSharedWait(t, e)
			e.stop()
		}
	}
}

// dropSharedWait unregisters e, so that the next joinSharedWait for t starts a new wait. The caller holds
// s.mu.
func (s *Session) dropSharedWait(t waitKey, e *sharedWait) {
	if s.sharedWaits[t] == e {
		delete(s.sharedWaits, t)
	}
}
