package fabric

import (
	"sync"
	"time"
)

// A throttle runs at most one function per second. Of several that are submitted within that second, only
// the last runs, when the second is over. Unlike faultlog.Throttle, it also limits actions
// other than logging.
type throttle struct {
	mu      sync.Mutex // guards the fields below
	last    time.Time
	pending func()
}

// do calls f immediately if nothing ran in the last second. Otherwise f runs at the end of that second,
// replacing any function that is already pending.
func (t *throttle) do(f func()) {
	t.mu.Lock()
	first, wait := t.pending == nil, time.Second-time.Since(t.last)
	t.pending = f
	t.mu.Unlock()
	if first && wait <= 0 {
		t.runPending()
	} else if first {
		time.AfterFunc(wait, t.runPending)
	}
}

// runPending calls the pending function.
func (t *throttle) runPending() {
	t.mu.Lock()
	f := t.pending
	t.last, t.pending = time.Now(), nil
	t.mu.Unlock()
	f()
}
