package balance

import (
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// A member that joins with Rejoin and NotReady may find a share that is reserved for its PID. Its
// member record would end that reservation, because the coordinator would replace the absent member
// by one that takes no work. So the member defers its record, and only follows the views, until it
// is ready or the reservation has ended. This needs nothing of the coordinator, so it works with
// every release.

// recordDeferred reports whether the member still defers its record.
func (m *member) recordDeferred() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.deferRecord
}

// stopDeferring lets writeRecord store the record from now on.
func (m *member) stopDeferring() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deferRecord = false
}

// hasReservation reports whether v has an earlier membership of this PID whose share the member can
// take over. That membership need not be marked as away yet, because v may be older than its end.
func (m *member) hasReservation(v *roster.View) bool {
	earlier, ok := v.Find(string(m.node.PID()))
	sameDivision := earlier.Kind == m.cfg.kind().String() && earlier.Parts == m.cfg.Partitions
	return ok && sameDivision && placement.Eligible(earlier)
}
