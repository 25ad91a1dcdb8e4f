package fabric_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The coordinator leaves while the only other member is killed, and the next process comes much later. It soon drops the dead
// member. An observer that has seen that member fail does not see it come again.
func TestNewcomerInADesertedFabric(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b")
		observer := join(t, s, "o", passive)
		vanish(b, link)
		leave(t, a)
		goneAfter(t, observer, "a", "b")
		changes := natstest.Go(func() (all []fabric.Change) {
			for c := range observer.Changes(natstest.Within(t, 2*ttl)) {
				all = append(all, c)
			}
			return all
		})
		if took := goneAfter(t, join(t, s, "next"), "b"); took > 400*time.Millisecond {
			t.Errorf("the dead member stayed for %v", took)
		}
		for _, c := range <-changes {
			if c.Member.PID == "b" {
				t.Errorf("the observer was told of the dead member again: %v", c.Kind)
			}
		}
		await(t, observer, "next")
	})
}
