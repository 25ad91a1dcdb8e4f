package lease

import (
	"errors"
	"fmt"
	"time"
)

var (
	// ErrLost: the lease ended before it was renewed, or the incarnation was ended.
	ErrLost = errors.New("lease lost")
	// ErrDeposed: another process has taken the claim on evidence that this one had ended.
	ErrDeposed = errors.New("replaced by a process that found no receiver under this PID")
	// ErrReleased: the holder gave the claim up.
	ErrReleased = errors.New("released")
	// ErrLeft: the session has left, or is leaving.
	ErrLeft = errors.New("session has left")
	// ErrTaken: another session holds the claim, and the caller did not want to wait for it.
	ErrTaken = errors.New("claim is taken")
	// ErrFenced: another session has taken the claim since then.
	ErrFenced = errors.New("fenced")
	// ErrNotCandidate: the session writes only its own records, so it takes no claims.
	ErrNotCandidate = errors.New("fabric: node is not a candidate")
	// ErrPassive: a passive session holds nothing.
	ErrPassive = errors.New("session is passive")
)

// A lapseError is why a hold ended at its deadline. Nobody is known to have ended the incarnation. It wraps
// [ErrLost].
type lapseError struct {
	trouble error // why the last renewal failed; nil if that is not known
}

func (e *lapseError) Error() string {
	if e.trouble == nil {
		return ErrLost.Error()
	}
	return ErrLost.Error() + ": " + e.trouble.Error()
}

// Unwrap leaves out trouble, because callers branch on such errors only where their own write failed.
func (e *lapseError) Unwrap() error { return ErrLost }

// lapsed reports whether a hold that ended with this cause ended at its deadline.
func lapsed(cause error) bool {
	_, ok := cause.(*lapseError)
	return ok
}

// A HeldError says which living process has the PID.
type HeldError struct {
	PID, Host string
	Since     time.Time
	Process   int // its number on Host; 0 if that is not known
}

func (e *HeldError) Error() string {
	return fmt.Sprintf("PID %s is held by a process on %s since %s", e.PID, e.Host, e.Since.Format(time.RFC3339))
}
