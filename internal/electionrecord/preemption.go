// Package preempt decides how long a leader delays a preemption. A preferred candidate whose program fails at once
// would otherwise stop the healthy leader after each of its restarts.
//
// The state is stored with the election and not kept in memory, because the preferred candidate is a new process each
// time, and a different candidate may lead in between. All times are on the server's clock. The package does no I/O.
package preempt

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// Key is the key of the [Record] among the values of an election.
const Key = "fabric_preempt"

const (
	// ShortTerm is the time within which a preempting candidate must lose the leadership for its term to count as short.
	ShortTerm = time.Minute
	// firstDelay is the delay after one short term. It doubles with each further one, up to MaxDelay.
	firstDelay = 10 * time.Second
	// MaxDelay is the longest that a preemption is delayed.
	MaxDelay = time.Hour
)

// A Record describes the last preemption of an election.
type Record struct {
	// PID and Priority are those of the candidate that the leader handed over to, and At is when it did.
	PID      string    `json:"pid"`
	Priority int       `json:"priority"`
	At       time.Time `json:"at"`
	// ShortTerms counts the preemptions in a row that were followed by a short term.
	ShortTerms int `json:"short_terms,omitempty"`
	// NotBefore is the earliest time of the next preemption. It is zero unless the last one has been counted in ShortTerms.
	NotBefore time.Time `json:"not_before,omitzero"`
}

// A Leader is the leader that has been asked to hand over.
type Leader struct {
	Priority int
	Since    time.Time     // when its term began
	Lease    time.Duration // how long it may have waited for a crashed predecessor
}

// Assess returns r updated with the outcome of the last preemption, as leader sees it at now.
func (r Record) Assess(leader Leader, now time.Time) Record {
	switch {
	case !r.NotBefore.IsZero():
		if now.Sub(r.NotBefore).Abs() > MaxDelay { // the failures are long past, or the server's clock was set back
			return Record{}
		}
	case leader.Priority < r.Priority && leader.Since.Sub(r.At).Abs() < ShortTerm+leader.Lease && now.Sub(leader.Since) <= MaxDelay:
		r.NotBefore = leader.Since.Add(pause.Exponential(firstDelay, MaxDelay, r.ShortTerms))
		r.ShortTerms++
	default:
		return Record{}
	}
	return r
}
