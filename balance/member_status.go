package balance

import (
	"fmt"

	"github.com/natsfabric/natsfabric/internal/registry"
)

// groupStatus describes, for status reports, what the member holds and what it lacks.
func (m *member) groupStatus() registry.GroupStatus {
	st := m.group.state.Load()
	share := m.group.leaseCheckedShare(st)
	d := registry.GroupStatus{Group: m.cfg.Group, Held: share.indexSet().Count(), Total: share.Total}
	wants, unit := 0, "indices"
	m.mu.Lock()
	if !m.requested.Passive && !m.requested.Idle {
		wants = m.requested.Workers
	}
	m.mu.Unlock()
	if st.parts != nil && st.parts.Count() > 0 {
		unit = "partitions"
		d.Held, d.Total = st.parts.mine().Count(), st.parts.Count()
		wants = min(wants, 1)
		if len(st.members()) > d.Total { // there may be no partition for this member
			wants = 0
		}
	}
	switch {
	case !st.placed && !m.cfg.Passive:
		d.Lacks = "it waits for its place in the group"
	case d.Held < wants:
		d.Lacks = fmt.Sprintf("it has %d %s and wants %d", d.Held, unit, wants)
		for _, p := range st.members() {
			if p.Self && p.Standing != Active {
				d.Lacks += ": " + p.Standing.String()
			}
		}
	}
	return d
}
