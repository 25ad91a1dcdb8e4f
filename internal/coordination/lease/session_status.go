package lease

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Elections returns the elections in which the process is a candidate or the leader. The value is true if the
// process leads at this moment, by its clock. An election that the process enters only occasionally, such
// as that of a job, is missing in between.
func (s *Session) Elections() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[string]bool{}
	for key, used := range s.claims {
		c := used.Value()
		if name, ok := bucketkey.ElectionOf(key); ok && c != nil {
			if p := c.Phase(); p != PhaseIdle {
				all[name] = p == PhaseHeld
			}
		}
	}
	return all
}

// TimeLeft returns how long the lease stays valid if no further renewal is acknowledged. It is 0 if the session
// is not held.
func (s *Session) TimeLeft() time.Duration {
	if st := s.state.Get(); st.Hold != nil && st.Hold.Valid(0) {
		return max(st.Hold.timeLeft(0), 0)
	}
	return 0
}

// Unrenewed returns how long ago the last acknowledged renewal was sent, even if the lease was lost since. It
// is 0 if no renewal was acknowledged.
func (s *Session) Unrenewed() time.Duration {
	last := s.lastHold.Load()
	if last == nil {
		return 0
	}
	return last.clock.Since(*last.sent.Load())
}

// Losses returns how many times the session has lost its lease.
func (s *Session) Losses() uint64 { return s.losses.Load() }
