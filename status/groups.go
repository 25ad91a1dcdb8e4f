package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// addGroups adds the balance groups to f, and to each member its holdings.
func (s *snapshot) addGroups(f *Fabric) {
	for _, v := range s.groups {
		name := strings.TrimPrefix(v.Key, groupViewPrefix)
		if !slices.ContainsFunc(v.Members, func(m *roster.Member) bool { return s.isGroupMember(v, m) }) {
			f.Groups = append(f.Groups, s.emptyGroup(name, v))
			continue
		}
		if s.verifyLeases {
			v.Members = slices.DeleteFunc(v.Members, func(m *roster.Member) bool { return !s.alive(m.PID, m.Inc) })
		}
		f.Groups = append(f.Groups, groupOf(name, placement.DivisionOf(v)))
	}
	slices.SortFunc(f.Groups, func(a, b Group) int { return strings.Compare(a.Name, b.Name) })
	for _, g := range f.Groups {
		for _, h := range g.Members {
			m := f.Member(h.PID)
			if m == nil || m.Incarnation != h.Incarnation {
				continue
			}
			m.Zone = cmp.Or(h.Zone, m.Zone)
			if h.Count > 0 {
				m.Holds = append(m.Holds, Holding{g.Name, h.Indices, h.Count})
			}
		}
	}
}

// emptyGroup returns a group that has no members left. Its view is stale, because no member remained to
// update it. If a member failed, the group's work counts as unassigned; if all left in good order, it has
// no work.
func (s *snapshot) emptyGroup(name string, v *roster.View) Group {
	g := groupOf(name, placement.DivisionOf(v))
	g.Held, g.Members = 0, []Holder{}
	if i := slices.IndexFunc(v.Members, s.failed); i >= 0 {
		g.lost = fabric.PID(v.Members[i].PID)
	} else {
		g.Total = 0
	}
	return g
}

// failed reports whether the former group member m is known to have failed. If its PID has been reused
// since, that is unknown.
func (s *snapshot) failed(m *roster.Member) bool {
	if s.alive(m.PID, m.Inc) { // it has left the group only
		return false
	}
	if s.past {
		g, known := s.history.gapAt(m.Inc, s.now)
		return known && !g.left
	}
	e := s.claims[m.PID]
	r, err := lease.ParsePID(e)
	if err == nil && r.Held() {
		return e.Rev == m.Inc
	}
	return err == nil && !r.Left() && r.Inc == m.Inc
}

func groupOf(name string, d placement.Division) Group {
	g := Group{
		Name: name, Epoch: d.Epoch, Partitions: d.Partitions, PerZone: d.PerZone, Strict: d.Strict, Total: d.Total, Held: d.Held,
		Members: []Holder{},
	}
	for _, p := range d.Parts {
		g.Members = append(g.Members, Holder{fabric.PID(p.PID), p.Incarnation, p.Zone, p.Standing, p.Indices, p.Count})
	}
	return g
}

// activeHolders returns the members that hold at least one index.
func activeHolders(g Group) []Holder {
	return slices.DeleteFunc(slices.Clone(g.Members), func(h Holder) bool { return h.Count == 0 })
}

// String describes the assignment, such as "crawl: web-1 0-1, web-2 2-5 of 6".
func (g *Group) String() string {
	var parts []string
	for _, h := range activeHolders(*g) {
		if g.Partitions || len(h.Indices) > 20 {
			parts = append(parts, fmt.Sprintf("%s has %d", h.PID, h.Count))
		} else {
			parts = append(parts, fmt.Sprintf("%s %s", h.PID, h.Indices))
		}
	}
	if n := len(parts); n > 8 {
		parts = append(parts[:7], fmt.Sprintf("%d more", n-7))
	}
	if len(parts) == 0 {
		return fmt.Sprintf("%s: all %d %s are unassigned", g.Name, g.Total, g.unit())
	}
	return fmt.Sprintf("%s: %s of %d", g.Name, strings.Join(parts, ", "), g.Total)
}

// unit returns the name of what the group divides.
func (g *Group) unit() string {
	if g.Partitions {
		return "partitions"
	}
	return "indices"
}
