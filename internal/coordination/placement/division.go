package placement

import "github.com/natsfabric/natsfabric/internal/coordination/roster"

// A Division describes how a group divides its work, and what each member has.
type Division struct {
	Epoch uint64
	// Partitions is true if the group divides a fixed number of partitions, instead of one index per worker.
	Partitions bool
	PerZone    bool // each partition has an owner in every zone
	Strict     bool // no index ever has two holders
	Total      int  // the indices, or partitions, are 0 to Total-1
	// Held counts those that a present member works on; with PerZone, in every zone.
	Held int
	// Reserved counts those that are idle because they are kept for members that have gone (Config.Rejoin).
	Reserved int
	Parts    []Part
}

// A Part is what one member of a group has. The indices of a member whose Standing is "away" are only reserved.
type Part struct {
	PID         string
	Incarnation uint64
	Zone        string
	Standing    string
	Indices     string // the indices, or partitions, in ascending order: "0-3,7"
	Count       int
}

// DivisionOf returns the division that a group's view describes.
func DivisionOf(v *roster.View) Division {
	return DivisionAmong(v, func(*roster.Member) bool { return true })
}

// DivisionAmong is DivisionOf for an outdated view, of whose members only some are still present.
// They keep their indices and the total, so nobody holds the indices of the others.
func DivisionAmong(v *roster.View, present func(*roster.Member) bool) Division {
	k := ParseKind(v.Kind)
	d := Division{Epoch: v.Epoch, Partitions: k.Partitioned, PerZone: k.PerZone, Strict: k.Strict(), Parts: make([]Part, 0, len(v.Members))}
	listed := k.Partitioned || k.ListsIndices()
	if listed {
		d.Total = v.Units
	}
	type zone struct{ assigned, held []Set }
	zones := map[string]zone{}
	for _, m := range v.Members { // sorted by PID
		has := Set(m.Slots).Union("") // normalizes text that is no valid set
		if !listed {
			has = Range(NextRange(Workers(m), &d.Total))
		}
		if !present(m) {
			continue
		}

		d.Parts = append(d.Parts, Part{PID: m.PID, Incarnation: m.Inc, Zone: m.Zone, Standing: StandingOf(m).String(), Indices: string(has), Count: has.Count()})
		if m.Passive {
			continue
		}
		z := zones[k.Zone(m)]
		z.assigned = append(z.assigned, has)
		if !m.Away {
			z.held = append(z.held, has)
		}
		zones[k.Zone(m)] = z
	}
	if len(zones) == 0 {
		return d
	}
	assigned := d.Total
	d.Held = d.Total
	for _, z := range zones {
		assigned = min(assigned, UnionOf(z.assigned).Count())
		d.Held = min(d.Held, UnionOf(z.held).Count())
	}
	d.Reserved = assigned - d.Held
	return d
}
