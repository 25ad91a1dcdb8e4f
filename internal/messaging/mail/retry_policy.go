package mail

import "time"

// A retryPolicy decides what happens to a message after each attempt. It does no I/O and reads no clock.
type retryPolicy struct {
	maxAttempts int           // then the message becomes a dead letter
	backoff     time.Duration // after the first attempt; it doubles up to maxBackoff
}

// maxBackoff bounds the time between two attempts.
const maxBackoff = time.Minute

// An outcome is what becomes of a message after an attempt.
type outcome uint8

const (
	outcomeDone       outcome = iota // the message is done
	outcomeRetry                     // it is retried after a backoff
	outcomeDeadLetter                // it becomes a dead letter
)

// decide returns the outcome of attempt n, whose handler returned err, and the backoff before the next
// attempt.
func (p retryPolicy) decide(n int, err error) (f outcome, pause time.Duration) {
	switch {
	case err == nil:
		return outcomeDone, 0
	case n >= p.maxAttempts:
		return outcomeDeadLetter, 0
	}
	return outcomeRetry, min(p.backoff<<min(n-1, 16), maxBackoff)
}

// isLast reports whether attempt n is the last.
func (p retryPolicy) isLast(n int) bool { return n >= p.maxAttempts }

// exhausted reports whether attempt n would exceed the limit.
func (p retryPolicy) exhausted(n int) bool { return n > p.maxAttempts }
