//go:build race

package intake

// pooling is off under the race detector, which does not know that a finalizer runs after the last use of a
// buffer. It would report the buffer's reuse as a race.
const pooling = false
