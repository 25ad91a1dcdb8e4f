package balance

import (
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// placements returns the placements of all members of v, and the total. The placement of the PID self is
// marked as the caller's.
func placements(self string, v *roster.View) (placed []Placed, total int) {
	listsIndices := placement.ParseKind(v.Kind).ListsIndices()
	if listsIndices {
		total = v.Units
	}

	placed = make([]Placed, len(v.Members))
	for i, m := range v.Members { // sorted by PID already
		p := Placed{PID: fabric.PID(m.PID), First: -1}
		switch {
		case !listsIndices:
			p.First, p.Workers = placement.NextRange(placement.Workers(m), &total)
		case !m.Idle: // an idle member has indices only if it seems to have crashed
			p = placedAt(m.PID, placement.Set(m.Slots))
		}
		p.Self = m.PID == self
		p.Incarnation = m.Inc
		p.Standing = standingOf(m)
		placed[i] = p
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
