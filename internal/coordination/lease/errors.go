package lease

import (
	"errors"
	"fmt"
	"time"
)

var (
	// ErrLost means that the lease expired, or that another process ended the incarnation.
	ErrLost = errors.New("lease lost")
	// ErrDeposed means that another process has taken the claim on evidence that this process had crashed.
	ErrDeposed = errors.New("replaced by a process that found no receiver under this PID")
	// ErrReleased means that the holder has released the claim.
	ErrReleased = errors.New("released")
	// ErrLeft means that the session has left or is leaving.
	ErrLeft = errors.New("session has left")
	// ErrTaken means that the claim is in use, and the caller did not want to wait.
	ErrTaken = errors.New("claim is taken")
	// ErrFenced means that another session has taken the claim since the grant began.
	ErrFenced = errors.New("fenced")
	// ErrSucceeded means that a later process has taken the PID.
	ErrSucceeded = errors.New("a later process has taken the PID")
	// ErrNotCandidate means that the session may write only its own records, so it cannot take claims.
	ErrNotCandidate = errors.New("fabric: node is not a candidate")
	// ErrPassive means that the session is passive, so it cannot hold anything.
	ErrPassive = errors.New("session is passive")
)

// A lapseError is the cause of a hold that reached its deadline, while the incarnation may still be alive.
// It wraps [ErrLost].
type lapseError struct {
	renewErr error // why the last renewal failed; nil if that is not known
	// clockStep is how much of the lease a step of the wall clock has used up; 0 if next to nothing.
	clockStep time.Duration
}

func (e *lapseError) Error() string {
	text := ErrLost.Error()
	if e.clockStep > 0 {
		text += fmt.Sprintf(": this host's clock stepped forward by %v, or the host was suspended "+
			"(correct clocks gradually, or use a longer lease)", e.clockStep.Round(time.Millisecond))
	}
	if e.renewErr != nil {
		text += ": " + e.renewErr.Error()
	} else if e.clockStep == 0 {
		text += ": the renewal is late, perhaps because this process was paused or is short of CPU"
	}
	return text
}

// Unwrap omits renewErr, because callers would mistake it for the failure of their own write.
func (e *lapseError) Unwrap() error { return ErrLost }

// isLapse reports whether a hold that ended with this cause ended at its deadline.
func isLapse(cause error) bool {
	_, ok := errors.AsType[*lapseError](cause)
	return ok
}

// A HeldError names the live process that holds the PID.
type HeldError struct {
	PID, Host string
	Since     time.Time
	Process   int // the operating system's process ID on Host; 0 if unknown
}

func (e *HeldError) Error() string {
	return fmt.Sprintf("PID %s is held by a process on %s since %s", e.PID, e.Host, e.Since.Format(time.RFC3339))
}
