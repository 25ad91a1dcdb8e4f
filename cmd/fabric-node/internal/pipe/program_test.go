package pipe

import (
	"testing"
	"time"
)

func TestKillDoesNotWaitForTheBridge(t *testing.T) {
	b := &bridge{grants: newGrantTable()}
	b.grants.addGrants(role{roleLock, "a"}, []int{0}, fixedValidity(0))
	b.mu.Lock()
	defer b.mu.Unlock()

	select {
	case <-b.untilLeaseEnds(t.Context()).Done():
	case <-time.After(time.Minute):
		t.Error("the program's lease has expired, and it is not killed")
	}
}
