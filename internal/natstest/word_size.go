package natstest

import (
	"strconv"
	"testing"
)

// CanCluster is false in a 32-bit program, where a JetStream cluster crashes nats-server.
const CanCluster = strconv.IntSize == 64

// NeedsCluster skips a test that starts a member of a JetStream cluster, unless [CanCluster].
func NeedsCluster(t testing.TB) {
	t.Helper()
	if !CanCluster {
		t.Skip("a JetStream cluster crashes a 32-bit nats-server")
	}
}
