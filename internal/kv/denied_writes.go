package kv

import (
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// maxQuietDenials is how many denied writes cause no warning. The first ones usually belong to
	// a call that returns the error.
	maxQuietDenials = 2
	// denialWarningInterval is the least time between two warnings.
	denialWarningInterval = time.Minute
)

// A denialCounter decides when denied writes are logged. The zero value is ready for use.
type denialCounter struct {
	mu       sync.Mutex // guards the fields below
	count    int
	warnedAt time.Time
}

// add counts a denial, and reports whether a warning is due.
func (c *denialCounter) add() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count++
	if c.count <= maxQuietDenials || time.Since(c.warnedAt) < denialWarningInterval {
		return false
	}
	c.warnedAt = time.Now()
	return true
}

// warnIfWritesDenied is called for each denied request. Groups and jobs retry their writes, because
// a reload of the server can grant the permission, so no caller would see the error.
func (b *Bucket) warnIfWritesDenied(subject string, denied error) {
	key, isWrite := strings.CutPrefix(subject, b.prefix)
	if !isWrite || bucketkey.MayBeDenied(key) {
		return
	}
	if b.denials.add() {
		b.logger.Warn("NATS keeps denying writes; grant the permission, or stop this process, because others may be waiting for it",
			"pid", b.cfg.PID, "err", denied)
	}
}
