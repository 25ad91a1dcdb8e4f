package statuswatch

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/status"
)

func TestLargeSnapshotsShortenTheHistory(t *testing.T) {
	const changes = 100
	for _, tt := range []struct {
		name   string
		fabric status.Fabric
		want   int
	}{
		{"a small fabric", status.Fabric{Members: make([]status.Member, 10)}, changes},
		{"many members", status.Fabric{Members: make([]status.Member, 1000)}, 49},
		{"many elections", status.Fabric{Elections: make([]status.Election, 1000)}, 49},
		{"many groups", status.Fabric{Groups: make([]status.Group, 1000)}, 49},
	} {
		var w Watcher
		for epoch := range uint64(changes) {
			f := tt.fabric
			f.Epoch = epoch
			f.Time = time.Unix(int64(epoch), 0)
			w.recordLocally(nil, &f)
		}
		if got := len(w.history.Get().snapshots); got != tt.want {
			t.Errorf("%s: %d snapshots are kept, want %d", tt.name, got, tt.want)
		}
	}
}

// Jobs change between the snapshots that are kept without a recorder, so those do not know them.
func TestPastSnapshotHasNoJobsOfAnotherMoment(t *testing.T) {
	var w Watcher
	w.recordLocally(nil, &status.Fabric{Time: time.Unix(1, 0), Jobs: []status.Job{{Name: "backup", Result: status.NotRunYet}}})

	f, err := w.At(t.Context(), time.Unix(2, 0))
	if err != nil || len(f.Jobs) != 0 {
		t.Errorf("At = %+v, %v, want no jobs", f, err)
	}
}

// Without a recorder, a snapshot may or may not catch the process that removes a member.
func TestRemovalIsOneEvent(t *testing.T) {
	failed := &status.Fabric{Gone: []status.Departure{{PID: "web-1", Incarnation: 1, Failed: true}}}
	removing := &status.Fabric{Members: []status.Member{{PID: "web-1", Incarnation: 2, Meta: lease.RemovalMeta()}}}
	removed := &status.Fabric{Gone: []status.Departure{{PID: "web-1", Incarnation: 2, Removed: true}}}
	for _, snapshots := range [][]*status.Fabric{{failed, removed, removed}, {failed, removing, removed}} {
		events := append(diffEvents(snapshots[0], snapshots[1]), diffEvents(snapshots[1], snapshots[2])...)
		if len(events) != 1 || events[0].Text != "web-1 was removed" {
			t.Errorf("the events are %+v, want only the removal", events)
		}
	}
}
