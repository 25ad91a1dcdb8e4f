package natstest

import (
	"sync"
	"time"
)

// lineTurn is how long one connection may occupy a line while others wait.
const lineTurn = 2 * time.Millisecond

// A Line is one direction of a network path with a limited rate. The connections that have bytes
// to send take turns, so they share the rate equally, as TCP connections roughly do.
type Line struct {
	rate int // bytes a second

	mu        sync.Mutex // guards the fields below
	busyUntil time.Time
	carried   int
}

// NewLine returns a line that carries that many bytes a second.
func NewLine(bytesPerSecond int) *Line { return &Line{rate: bytesPerSecond} }

// Carried returns how many bytes have entered the line.
func (l *Line) Carried() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.carried
}

// turnSize returns how many bytes a connection may send in one turn.
func (l *Line) turnSize() int { return max(l.rate/int(time.Second/lineTurn), 1) }

// reserve queues n bytes behind the turns of other connections, and returns how long it takes
// until they have crossed.
func (l *Line) reserve(n int) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	wait := max(l.busyUntil.Sub(now), 0) + transferTimeAt(l.rate, n)
	l.busyUntil = now.Add(wait)
	l.carried += n
	return wait
}

func transferTimeAt(bytesPerSecond, n int) time.Duration {
	return time.Duration(n) * time.Second / time.Duration(bytesPerSecond)
}
