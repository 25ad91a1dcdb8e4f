package balance

import (
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// isLeaving reports whether m is only still a member because some of its calls are finishing. A
// malformed list is ignored: it reads as an empty set, which would release everything.
func (p viewPlanner) isLeaving(m *roster.Member) bool {
	return placement.Set(p.released[membershipOf(m)].Finishing).Count() > 0
}

// applyPartialRelease takes from m's assignment what its record has released.
func (p viewPlanner) applyPartialRelease(m *roster.Member) {
	release, ok := p.released[membershipOf(m)]
	if !ok {
		return
	}

	// A release that is older than the last revocation says nothing: the member may have got one of
	// its numbers back in between, and be working on it again.
	if release.ReleasedAt >= m.RevokedAt {
		m.Revoking = string(placement.Set(m.Revoking).Without(placement.Set(release.Released)))
	}
	if p.isLeaving(m) {
		finishing := placement.Set(release.Finishing)
		m.Slots = string(placement.Set(m.Slots).Intersect(finishing))
		m.Revoking = string(placement.Set(m.Revoking).Intersect(finishing))
	}
	if m.Revoking == "" {
		m.RevokedAt = 0
	}
}

// keepFinishing changes target so that each leaving member keeps the partitions that it is
// finishing. So its work does not overlap with its successor's, even in the mode Overlap.
func (p viewPlanner) keepFinishing(next *roster.View, k placement.Kind, target []placement.Set) {
	kept := map[string]placement.Set{} // by zone
	for _, m := range next.Members {
		if p.isLeaving(m) {
			kept[k.Zone(m)] = kept[k.Zone(m)].Union(placement.Set(m.Slots))
		}
	}
	if len(kept) == 0 {
		return
	}

	for i, m := range next.Members {
		if p.isLeaving(m) {
			target[i] = placement.Set(m.Slots)
		} else {
			target[i] = target[i].Without(kept[k.Zone(m)])
		}
	}
}
