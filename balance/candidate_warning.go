package balance

import "time"

// Only a member with the role candidate can coordinate a group. Without one, no view ever includes
// a member that joins, and the member cannot tell that from a coordinator that is slow.
const needsCandidateHint = "a group needs a member with the role candidate: " +
	"start one with --role candidate (fabric.RoleCandidate), and with the permissions of that role"

// candidateWarningDelay is how long a member waits for a view before it logs that hint. A
// coordinator needs at most MaxSettle, or three times that in a burst of joins.
const candidateWarningDelay = 3 * MaxSettle

// waitsForCandidate reports whether the member may not coordinate, and no view includes it yet.
func (m *member) waitsForCandidate() bool {
	v, _ := m.roster.View()
	self, _ := v.Find(string(m.node.PID()))
	inView := self.Inc == m.node.Incarnation() && self.Membership == m.requested.Membership // Membership never changes
	return m.host.Session.OwnOnly() && !inView
}

// warnOfMissingCandidate logs why Join waits, unless stop is called within candidateWarningDelay.
func (m *member) warnOfMissingCandidate() (stop func() bool) {
	return time.AfterFunc(candidateWarningDelay, func() {
		if m.waitsForCandidate() {
			m.cfg.Logger.Warn("this member has no place in its group yet; "+needsCandidateHint,
				"pid", m.node.PID(), "group", m.cfg.Group)
		}
	}).Stop
}
