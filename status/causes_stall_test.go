package status

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// Failed members are forgotten after an hour, but those that wait for NATS are not.
func TestStallOfMoreThanAnHour(t *testing.T) {
	now := time.Now()
	f := Fabric{Cluster: "c", Time: now, Elections: []Election{{Name: "billing", Lost: "a"}}}
	f.Gone = []Departure{{PID: "a", Failed: true, Time: now.Add(-3 * time.Hour), Connected: true, listed: true, trouble: kv.NoRoom}}
	if !f.mayLackLease(&f.Gone[0]) {
		t.Error("a member that is still listed is not asked why it has no lease")
	}
	f.findProblems()
	if len(f.Problems) != 3 || f.Problems[0].Code != CodeNATSStorageFull || f.Problems[1].Text != "1 member has had no lease for 3h" || f.Problems[2].Fix != "" {
		t.Errorf("the problems are %+v, want the storage limit, the expired lease, and no advice about the election", f.Problems)
	}
}
