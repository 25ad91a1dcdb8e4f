package placement

import (
	"math"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// The limits of package balance, which documents them.
const (
	MaxWorkers = 1 << 16
	MaxTotal   = math.MaxInt32
)

// ClampWorkers limits a requested number of workers to the range from 1 to MaxWorkers, because the record may come from
// another implementation.
func ClampWorkers(n int) int { return min(max(n, 1), MaxWorkers) }

// Eligible reports whether m may have indices or partitions at the moment.
func Eligible(m *roster.Member) bool {
	return !m.Passive && !m.Idle && !m.Refused && !m.Evicted && !m.Probation
}

// Workers returns how many indices m is due.
func Workers(m *roster.Member) int {
	if !Eligible(m) {
		return 0
	}
	return ClampWorkers(m.Workers)
}

// NextRange implements the contiguous layout. It returns the range of a member with that many workers, given that the
// members before it have *total indices, and adds the range to *total. If the member has no workers, or the total would
// exceed MaxTotal, it returns -1 and 0.
func NextRange(workers int, total *int) (first, n int) {
	if workers <= 0 || workers > MaxTotal-*total {
		return -1, 0
	}
	first = *total
	*total += workers
	return first, workers
}

// A Standing has the values of balance.Standing, which documents them.
type Standing uint8

// The standings.
const (
	Active Standing = iota
	Watching
	NotReady
	OnProbation
	Away
	Evicted
	Mismatched
)

var standingNames = [...]string{
	Active: "active", Watching: "passive", NotReady: "not ready", OnProbation: "probation", Away: "away", Evicted: "evicted", Mismatched: "mismatch",
}

func (s Standing) String() string { return standingNames[s] }

// StandingOf returns the standing of m. If several apply, the order of the cases decides.
func StandingOf(m *roster.Member) Standing {
	switch {
	case m.Refused:
		return Mismatched
	case m.Away:
		return Away
	case m.Passive:
		return Watching
	case m.Evicted:
		return Evicted
	case m.Idle:
		return NotReady
	case m.Probation:
		return OnProbation
	}
	return Active
}
