package pause

import "time"

// UntilTick returns how long to wait from now until the last tick that falls within d, or d if no tick
// does. Ticks are the multiples of interval on the wall clock, so they are the same on all machines. now must
// come from [time.Now]. Setting the clock does not change a wait that has begun.
//
// Aligning periodic work saves processor time on the server. If a thousand processes each send a message at
// a moment of their own, the server wakes up for each, which costs several times as much as handling the
// message. If all send on the same tick, it wakes up once. A machine whose clock is wrong only loses that
// saving.
func UntilTick(now time.Time, d, interval time.Duration) time.Duration {
	if left := now.Add(d).Truncate(interval).Sub(now); left > 0 {
		return left
	}
	return d
}
