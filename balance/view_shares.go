package balance

import (
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// placements returns the places of all members in the view, and the total.
func placements(self string, v *roster.View) (placed []Placed, total int) {
	if !placement.ParseKind(v.Kind).ListsIndices() {
		placed, total = assignContiguous(self, requestsOf(v))
	} else {
		placed, total = make([]Placed, len(v.Members)), v.Units
		for i, m := range v.Members { // sorted by PID already
			placed[i] = placedAt(m.PID, placement.Set(m.Slots))
			placed[i].Self = m.PID == self
		}
	}
	for i := range placed {
		m := v.Members[i]
		placed[i].Incarnation, placed[i].Standing = m.Inc, standingOf(m)
	}
	return placed, total
}

// shareInView returns the share that placements gives to self, and allocates nothing for the others.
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

// requestsOf returns what each member of a view asks for. A member that may get nothing now
// counts as passive.
func requestsOf(v *roster.View) []workerRequest {
	wants := make([]workerRequest, len(v.Members))
	for i, m := range v.Members {
		wants[i] = workerRequest{m.PID, m.Workers, !placement.Eligible(m)}
	}
	return wants
}
