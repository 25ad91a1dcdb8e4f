package fabric_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A machine with the coordinator and another member loses its power. The next coordinator watches that member for a
// lease of its own. A node that looks at the fabric meanwhile does not name it.
func TestNobodyIsNamedBeyondTheLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, la := joinLink(t, s, "a")
		_, lb := joinLink(t, s, "b")
		await(t, join(t, s, "c"), "a", "b", "c")
		la.Cut()
		lb.Cut()
		for _, wait := range []time.Duration{ttl, time.Second, time.Second, time.Second} {
			time.Sleep(wait)
			if v := join(t, s, "p", func(c *fabric.Config) { c.Passive = true }).View(); !same(v, []fabric.PID{"c"}) {
				t.Errorf("the members are %v, want only c", v.Members)
			}
		}
	})
}
