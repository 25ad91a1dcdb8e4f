package lease

import (
	"cmp"
	"strings"
	"time"
)

const (
	// FailureThreshold is how many failures in a row make a problem. One or two may be caused by a deployment.
	FailureThreshold = 3
	// StableAfter is how long work must run for its earlier failures to be forgotten.
	StableAfter = time.Minute
	// maxFailureText limits Failure.Text, in bytes.
	maxFailureText = 256
)

// A Failure says that a user's work has failed. It is a field of three records, and grants nothing:
//
//   - In the claim of an election, it counts the terms that have failed in a row: see [Grant.Fail].
//   - In the claim of a PID, it counts the processes that have left in a row because their program had failed: see
//     [Session.ProgramFailed].
//   - In SessionRecord.More, it says that work of a running process keeps failing: see [FailureTracker].
type Failure struct {
	Text  string `json:"text"`            // of the error
	Count int    `json:"count,omitempty"` // not in a session, where each change would cost a new view
	PID   string `json:"pid,omitempty"`   // in the claim of an election: the leader that failed last
	Group string `json:"group,omitempty"` // in a session: the group of the work, if it has one
	// Inherited is set in the claim of a PID if the failure is that of an earlier process: see
	// [Session.ProgramInterrupted].
	Inherited bool `json:"inherited,omitempty"`
}

// failureText returns the text of err as it is stored.
func failureText(err error) string {
	return truncateText(cmp.Or(err.Error(), "an error with an empty message"), maxFailureText)
}

// truncateText returns at most limit bytes of text, as valid UTF-8.
func truncateText(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}
