package fabric_test

import (
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The first process of a fabric may have a dot in its PID.
func TestDotsFirst(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		first := join(t, s, "web-1.example.com")
		join(t, s, "b")
		await(t, first, "b", "web-1.example.com")
	})
}

// Underscores in names keep fabrics apart that would else have one bucket.
func TestUnderscores(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		in := func(cluster, env string) func(*fabric.Config) {
			return func(c *fabric.Config) { c.Cluster, c.Env = cluster, env }
		}
		one, other := join(t, s, "x", in("a_b", "c")), join(t, s, "x", in("a", "b_c"))
		await(t, one, "x")
		await(t, other, "x")
		if one.Incarnation() == other.Incarnation() {
			t.Error("two fabrics have one bucket")
		}
	})
}
