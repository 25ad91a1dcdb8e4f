package balance

import (
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// removalTime is how long a group's coordinator may need to learn that a lease has expired.
const removalTime = 2 * time.Second

// coordinatorSettings are those settings of the coordinator that decide whom a group admits.
type coordinatorSettings struct {
	pid        string
	kind       string
	partitions int
	fixed      bool // Config.FixedPartitions
	passive    bool
	// refusalDelay is how long an overruled coordinator waits. It must outlast the lease of any
	// member, which may be much longer than the coordinator's, and the removal of that member.
	refusalDelay time.Duration
}

// A settingsDecision has the settings of a group's next view, and the members that disagree.
type settingsDecision struct {
	kind string
	// fixedPartitions, if not 0, is the number of partitions that the group must have.
	fixedPartitions int
	// refusals has the members that are not admitted, by PID, and how much longer the refusal of
	// each is delayed.
	refusals map[string]time.Duration
}

// decideSettings decides whose settings apply in the view that follows before. It modifies nothing.
//
// The members that run win against newcomers, even against one that coordinates. If none runs, the
// oldest newcomer decides the kind, and the coordinator a fixed number of partitions. Passive
// members follow any settings, and are never refused.
func (p viewPlanner) decideSettings(before *roster.View, members []*roster.Member) settingsDecision {
	own := p.coordinator
	d := settingsDecision{kind: p.commonKind(before, members), refusals: map[string]time.Duration{}}
	kindOverruled := !own.passive && d.kind != own.kind
	countOverruled := own.fixed && own.isCountOverruled(before, members)
	overruled := kindOverruled || countOverruled
	switch {
	case countOverruled:
		d.fixedPartitions = before.Units
	case own.fixed:
		d.fixedPartitions = own.partitions
	}

	for _, m := range members {
		otherCount := d.fixedPartitions > 0 && m.Parts > 0 && m.Parts != d.fixedPartitions
		if overruled && d.fixedPartitions == before.Units && isAdmitted(before, m) {
			otherCount = false // a group without FixedPartitions may have admitted any number
		}
		if m.Passive || m.Kind == d.kind && !otherCount {
			continue
		}

		// Those who overrule the coordinator may all have been killed, which shows only once
		// somebody has watched their leases expire. A process that is refused at once would exit
		// before that, at every start.
		var delay time.Duration
		likeCoordinator := m.Kind == own.kind && m.Parts == own.partitions
		if overruled && likeCoordinator && !m.Away {
			delay = max(own.refusalDelay-p.uptime[membershipOf(m)], 0)
		}
		d.refusals[m.PID] = delay
	}
	return d
}

// applyTo sets the kind of next, and marks the refused members. It removes those whose refusal is
// delayed, so that their Join keeps waiting, and reservations with other settings, which nobody
// could take over.
func (d settingsDecision) applyTo(next *roster.View) {
	next.Kind = d.kind
	for _, m := range next.Members {
		_, m.Refused = d.refusals[m.PID]
	}
	next.Members = slices.DeleteFunc(next.Members, func(m *roster.Member) bool {
		return m.Refused && (m.Away || d.refusals[m.PID] > 0)
	})
}

// commonKind returns the group's kind. The kind is unchanged while any member agrees with it, or
// may still hold something in a strict mode. Otherwise the oldest member decides. Passive members
// count only if there is neither an active one nor a reservation.
func (p viewPlanner) commonKind(before *roster.View, members []*roster.Member) string {
	mayHold := func(m *roster.Member) bool {
		return (m.Slots != "" || m.Revoking != "") && !p.ended[membershipOf(m)]
	}
	if placement.ParseKind(before.Kind).Strict() && slices.ContainsFunc(before.Members, mayHold) {
		return before.Kind
	}

	var oldest *roster.Member
	for _, m := range decidingMembers(members) {
		if m.Away {
			continue // or stopping all members would not be enough to change the kind
		}
		if m.Kind == before.Kind && before.Epoch > 0 {
			return before.Kind
		}
		if oldest == nil || m.Inc < oldest.Inc {
			oldest = m
		}
	}
	if oldest == nil {
		return before.Kind
	}
	return oldest.Kind
}

// isCountOverruled reports whether the group keeps its number of partitions instead of adopting the
// coordinator's. It does if the coordinator is new or passive, and a running member requests the
// group's number. A member that seems to have crashed does not count as running.
func (c coordinatorSettings) isCountOverruled(before *roster.View, members []*roster.Member) bool {
	if before.Units == c.partitions {
		return false
	}

	requested := false
	for _, m := range members {
		if m.Passive || m.Away || m.Parts == 0 || !isAdmitted(before, m) {
			continue
		}
		if m.PID == c.pid && m.Parts == c.partitions {
			return false // it restores its number after another coordinator has let the group grow
		}
		requested = requested || m.Parts == before.Units
	}
	return requested
}

// isAdmitted reports whether v has admitted the membership of m.
func isAdmitted(v *roster.View, m *roster.Member) bool {
	listed, ok := v.Find(m.PID)
	return ok && membershipOf(listed) == membershipOf(m) && !listed.Refused
}

// decidingMembers returns the active members or, if there are none, all members.
func decidingMembers(members []*roster.Member) []*roster.Member {
	active := slices.DeleteFunc(slices.Clone(members), func(m *roster.Member) bool { return m.Passive })
	if len(active) > 0 {
		return active
	}
	return members
}
