package random

import (
	"sync"
	"time"
)

// A period records when a condition has held, such as a fault. Its occurrences may overlap.
type period struct {
	mu        sync.Mutex
	active    int
	lastBegan time.Time
	lastEnded time.Time
}

func (p *period) begin() (end func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active++
	p.lastBegan = time.Now()

	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.active--
		p.lastEnded = time.Now()
	}
}

// hasLastedUntil reports whether the condition has held at any time since t.
func (p *period) hasLastedUntil(t time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.active > 0 || !p.lastEnded.Before(t)
}

// hasChangedWithin reports whether an occurrence has begun or ended in the last d.
func (p *period) hasChangedWithin(d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.lastBegan) < d || time.Since(p.lastEnded) < d
}
