package electionrecord

import (
	"encoding/json"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

const (
	// ShortTerm is the time within which a preempting candidate must lose the leadership for its term to count as short.
	ShortTerm = time.Minute
	// firstPreemptionDelay is the delay after one short term. It doubles with each further one, up to maxPreemptionDelay.
	firstPreemptionDelay = 10 * time.Second
	// maxPreemptionDelay is the longest that a preemption is delayed.
	maxPreemptionDelay = time.Hour
)

// A Preemption describes the last preemption of an election, and decides how long a leader delays the next one. A
// preferred candidate whose program fails at once would otherwise stop the healthy leader after each of its restarts.
//
// It is stored and not kept in memory, because the preferred candidate is a new process each time, and a different
// candidate may lead in between. All times are on the server's clock.
type Preemption struct {
	// PID and Priority are those of the candidate that the leader handed over to, and At is when it did.
	PID      string    `json:"pid"`
	Priority int       `json:"priority"`
	At       time.Time `json:"at"`
	// ShortTerms counts the preemptions in a row that were followed by a short term.
	ShortTerms int `json:"short_terms,omitempty"`
	// NotBefore is the earliest time of the next preemption. It is zero unless the last one has been counted in ShortTerms.
	NotBefore time.Time `json:"not_before,omitzero"`
}

// ParsePreemption parses the value [PreemptionValue]. It reports false if value is nil, or is not such a record.
func ParsePreemption(value []byte) (p Preemption, ok bool) {
	ok = json.Unmarshal(value, &p) == nil
	return p, ok
}

// A PreemptedLeader is the leader that has been asked to hand over.
type PreemptedLeader struct {
	Priority int
	Since    time.Time     // when its term began
	Lease    time.Duration // how long it may have waited for a crashed predecessor
}

// Assess returns p updated with the outcome of the last preemption, as leader sees it at now.
func (p Preemption) Assess(leader PreemptedLeader, now time.Time) Preemption {
	switch {
	case !p.NotBefore.IsZero():
		if now.Sub(p.NotBefore).Abs() > maxPreemptionDelay { // the failures are long past, or the server's clock was set back
			return Preemption{}
		}
	case leader.Priority < p.Priority && leader.Since.Sub(p.At).Abs() < ShortTerm+leader.Lease && now.Sub(leader.Since) <= maxPreemptionDelay:
		p.NotBefore = leader.Since.Add(pause.Exponential(firstPreemptionDelay, maxPreemptionDelay, p.ShortTerms))
		p.ShortTerms++
	default:
		return Preemption{}
	}
	return p
}
