package lease

import "time"

// An Instant is a time on the clock by which a holder measures its own lease. Unlike Go's monotonic clock,
// that clock includes the time for which the machine was suspended.
type Instant struct {
	at     time.Time // monotonic
	wall   time.Time
	asleep time.Duration
}

// A Clock returns how long the machine has been suspended since it started. All other time comes from Go's own
// clock, so a test in fake time needs no clock of its own.
type Clock func() (asleep time.Duration)

// Now reads the clock.
func (c Clock) Now() Instant {
	now := time.Now()
	return Instant{at: now, wall: now.Round(0), asleep: c()}
}

// Since returns the time that has passed since i. It is the larger of two measurements: monotonic plus
// suspended time, and wall-clock time. The wall clock covers systems that do not report suspensions. If the
// wall clock is set forward, a lease ends early, which is safe.
func (c Clock) Since(i Instant) time.Duration {
	elapsed, step := c.measure(i)
	return elapsed + step
}

// measure returns the monotonic and suspended time since i, and by how much more the wall clock has
// advanced.
func (c Clock) measure(i Instant) (elapsed, step time.Duration) {
	now := c.Now()
	elapsed = now.at.Sub(i.at) + max(0, now.asleep-i.asleep)
	return elapsed, max(0, now.wall.Sub(i.wall)-elapsed)
}
