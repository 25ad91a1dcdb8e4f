package pause

import "time"

const (
	minRestartDelay = 100 * time.Millisecond
	maxRestartDelay = 10 * time.Second
	stableUptime    = 10 * time.Second
)

// A RestartBackoff computes the delays before a user's work is restarted. They double from 100 ms
// to 10 s, and start over when the work has run for more than 10 s. The zero value is ready to use.
type RestartBackoff struct{ restarts int }

// Next returns the delay for work that has ended after uptime. It adds no jitter.
func (b *RestartBackoff) Next(uptime time.Duration) time.Duration {
	if uptime > stableUptime {
		b.restarts = 0
	}
	delay := Exponential(minRestartDelay, maxRestartDelay, b.restarts)
	b.restarts++
	return delay
}
