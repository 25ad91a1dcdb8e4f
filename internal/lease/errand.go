package lease

import "context"

// A sharedWait is one wait that serves several acquisitions of a session. If a process leads a thousand
// elections, a candidate in all of them watches that process once, and ends its incarnation with one write.
type errand struct {
	done    chan struct{} // closed when err is set
	err     error
	stop    context.CancelFunc
	waiting int // guarded by Session.mu
}

// A waitKey identifies a sharedWait: which event of which incarnation it waits for.
type task struct {
	kind string // waitForExpiry, waitForEnd or waitForExit
	pid  string
	inc  uint64
}

const (
	taskOutlive  = "outlive"
	taskAwaitEnd = "await end"
	taskWitness  = "witness"
)

// joinSharedWait returns the shared wait for t. If there is none, it starts one that runs do. The wait runs
// until do returns, or until every caller has called leave. Call leave exactly once.
func (s *Session) together(t task, do func(ctx context.Context) error) (e *errand, leave func()) {
	s.mu.Lock()
	e = s.errands[t]
	begins := e == nil
	if begins {
		e = &errand{done: make(chan struct{})}
		s.errands[t] = e
	}
	e.waiting++
	var ctx context.Context
	if begins {
		ctx, e.stop = context.WithCancel(s.life)
	}
	s.mu.Unlock()
	if begins {
		s.spawn(func() {
			defer e.stop()
			e.err = do(ctx)
			s.mu.Lock()
			s.forget(t, e)
			s.mu.Unlock()
			close(e.done)
		})
	}
	return e, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if e.waiting--; e.waiting == 0 {
			s.forget(t, e)
			e.stop()
		}
	}
}

// dropSharedWait unregisters e, so that the next joinSharedWait for t starts a new wait. The caller holds
// s.mu.
func (s *Session) forget(t task, e *errand) {
	if s.errands[t] == e {
		delete(s.errands, t)
	}
}
