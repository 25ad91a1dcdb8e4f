package values

import (
	"sync"
	"time"
)

// allowanceTTL keeps idle nodes from saving their allowances until the bucket is nearly full.
const allowanceTTL = time.Second

// An allowance is by how many bytes a node's short values may grow without another check of the
// bucket's size. Values that vary in length would otherwise be written one at a time, each after a
// request. The zero value allows nothing.
type allowance struct {
	mu        sync.Mutex // guards the fields below
	bytes     int64
	grantedAt time.Time
}

// grant replaces the allowance.
func (a *allowance) grant(bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.bytes = bytes
	a.grantedAt = time.Now()
}

// spend takes bytes from the allowance, and reports whether it had that many.
func (a *allowance) spend(bytes int64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if bytes > a.bytes || time.Since(a.grantedAt) > allowanceTTL {
		return false
	}
	a.bytes -= bytes
	return true
}
