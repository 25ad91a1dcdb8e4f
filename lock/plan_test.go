package lock

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
)

// A paused process can wake up after its successor has taken the lock under the same PID.
func TestPlanRemovesOnlyEarlierIncarnationsOfItsPID(t *testing.T) {
	self := lockrecord.Owner{PID: "a", Inc: 5}
	for name, tt := range map[string]struct {
		holderInc   uint64
		wantEntries int
	}{
		"the predecessor holds the lock": {holderInc: 4, wantEntries: 0},
		"the successor holds the lock":   {holderInc: 6, wantEntries: 1},
	} {
		holder := lockrecord.Entry{PID: self.PID, Inc: tt.holderInc, ID: 1, Limit: 1, Slot: 1}
		w := &worker{manager: &manager{liveness: new(livenessCache)}, record: lockrecord.Record{Entries: []lockrecord.Entry{holder}}}

		next, _ := w.plan(self, batch{})

		if len(next.Entries) != tt.wantEntries {
			t.Errorf("%s: got the entries %+v, want %d", name, next.Entries, tt.wantEntries)
		}
	}
}
