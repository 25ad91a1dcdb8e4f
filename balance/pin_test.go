package balance

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// After a pause, the lease has expired before the reconciler has taken the partitions away.
func TestPinHasNoPartitionsWithoutLease(t *testing.T) {
	m := &member{}
	m.reconciler = newReconciler(m)
	g := newGroup(t.Context(), Config{Partitions: 4, Mode: StrictIndex}, m)
	g.member = m
	v := &roster.View{Kind: g.cfg.kind().String(), Units: 4}
	g.applyUpdate(viewUpdate{share: Share{Workers: 1, Total: 1, Epoch: 1}, parts: partitionsOf("a", "", v, "0-3")})

	if got := g.Pin().Partitions.Mine(); len(got) != 0 {
		t.Errorf("the pin has the partitions %v, want none", got)
	}
}
