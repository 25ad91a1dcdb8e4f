package mail

import "time"

// retryPolicy decide how often a message is handed out, and what becomes of it after each time. They do no I/O,
// have no lock and read no clock.
type retryPolicy struct {
	maxAttempts int           // after so many, the message becomes a dead letter
	backoff     time.Duration // after the first; each later pause is twice as long, up to maxBackoff
}

// maxBackoff bounds the time between two attempts.
const maxBackoff = time.Minute

// An outcome is what becomes of a message after an attempt.
type outcome uint8

const (
	outcomeDone       outcome = iota // the message is done
	outcomeRetry                     // it is handed out again after a pause
	outcomeDeadLetter                // it becomes a dead letter
)

// decide returns what becomes of a message whose attempt n has ended, and the pause before the next attempt.
// err is not nil if the program could not handle the message.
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

// exhausted reports whether there is no attempt n, because all attempts before it have ended.
func (p retryPolicy) exhausted(n int) bool { return n > p.maxAttempts }
