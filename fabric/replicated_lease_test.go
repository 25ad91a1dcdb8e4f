package fabric_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The first process has the default lease, and a later one has the lease that outlasts the loss of a server.
func TestReplicatedBucketAllowsTheAdvisedLease(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := natstest.StartCluster(t, 3)
	joinAt(t, fabric.Config{PID: "a", URL: c.URL()})
	await(t, joinAt(t, fabric.Config{PID: "b", URL: c.URL(), Lease: 15 * time.Second}), "a", "b")
}
