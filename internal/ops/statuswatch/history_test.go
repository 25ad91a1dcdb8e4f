package statuswatch

import (
	"testing"
	"time"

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
