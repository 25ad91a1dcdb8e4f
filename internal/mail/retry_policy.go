package mail

import "time"

// attempts decide how often a message is handed out, and what becomes of it after each time. They do no I/O,
// have no lock and read no clock.
type attempts struct {
	most    int           // after so many, the message becomes a dead letter
	backoff time.Duration // after the first; each later pause is twice as long, up to maxBackoff
}

// maxBackoff bounds the time between two attempts.
const maxBackoff = time.Minute

// A fate is what becomes of a message after an attempt.
type fate uint8

const (
	finish  fate = iota // the message is done
	tryMore             // it is handed out again after a pause
	park                // it becomes a dead letter
)

// after returns what becomes of a message whose attempt n has ended, and the pause before the next attempt.
// err is not nil if the program could not handle the message.
func (a attempts) after(n int, err error) (f fate, pause time.Duration) {
	switch {
	case err == nil:
		return finish, 0
	case n >= a.most:
		return park, 0
	}
	return tryMore, min(a.backoff<<min(n-1, 16), maxBackoff)
}

// last reports whether attempt n is the last.
func (a attempts) last(n int) bool { return n >= a.most }

// spent reports whether there is no attempt n, because all attempts before it have ended.
func (a attempts) spent(n int) bool { return n > a.most }
