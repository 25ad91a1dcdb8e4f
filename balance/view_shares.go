package balance

import (
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// placements returns the placements of all members of v, and the total. The placement of the PID self is
// marked as the caller's.
func placements(self string, v *roster.View) (placed []Placed, total int) {
	if !placement.ParseKind(v.Kind).ListsIndices() {
		placed, total = assignContiguous(self, workRequestsOf(v))
	} else {
		placed, total = make([]Placed, len(v.Members)), v.Units
		for i, m := range v.Members { // sorted by PID already
			slots := placement.Set(m.Slots)
			if m.Idle { // it has indices only if it seems to have crashed
				slots = ""
			}
			placed[i] = placedAt(m.PID, slots)
			placed[i].Self = m.PID == self
		}
	}
	for i := range placed {
		m := v.Members[i]
		placed[i].Incarnation, placed[i].Standing = m.Inc, standingOf(m)
	}
	return placed, total
}

// shareInView returns the share that placements would give to self, without allocating for the other
// members.
func shareInView(self string, v *roster.View) Share {
	s := Share{First: -1}
	if placement.ParseKind(v.Kind).ListsIndices() {
		m, _ := v.Find(self)
		s = shareOf(placement.Set(m.Slots))
		s.Total = v.Units
	} else {
		for _, m := range v.Members { // sorted by PID already
			if first, workers := placement.NextRange(placement.Workers(m), &s.Total); m.PID == self {
				s.First, s.Workers = first, workers
			}
		}
	}
	s.Epoch = v.Epoch
	return s
}

// workRequestsOf returns the request of each member of v. A member that may get no work at the moment counts as
// passive.
func workRequestsOf(v *roster.View) []workerRequest {
	wants := make([]workerRequest, len(v.Members))
	for i, m := range v.Members {
		wants[i] = workerRequest{m.PID, m.Workers, !placement.Eligible(m)}
	}
	return wants
}
