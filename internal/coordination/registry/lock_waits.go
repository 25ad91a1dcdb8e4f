package registry

import (
	"sync/atomic"
	"time"
)

// LockWaits counts how long the calls of one node have waited for locks. Monitoring reads it.
type LockWaits struct {
	Used              atomic.Bool // the node has requested a lock
	Acquired, GivenUp WaitTotal
}

// A WaitTotal counts waits that have ended, and their total duration.
type WaitTotal struct{ count, micros atomic.Int64 }

// Add counts one wait.
func (t *WaitTotal) Add(d time.Duration) {
	t.micros.Add(d.Microseconds())
	t.count.Add(1)
}

// Load returns the number of the waits, and their total duration in seconds.
func (t *WaitTotal) Load() (count, seconds float64) {
	return float64(t.count.Load()), float64(t.micros.Load()) / 1e6
}
