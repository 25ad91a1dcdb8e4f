package lease_test

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A process takes claims of ever new names, and gives them back. The session keeps those that it still holds,
// and few others.
func TestSessionForgetsUnusedClaims(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		const names, kept = 400, 40
		for i := range names {
			g := acquire(t, a, fmt.Sprint("c.e.", i), 0)
			if i%(names/kept) == 0 {
				continue // nothing refers to the grant, but the claim is held
			}
			release(t, g)
			if i%20 == 0 {
				runtime.GC()
			}
		}
		if n := a.Known(); n > names/2 {
			t.Errorf("the session keeps %d claims after %d names, of which it holds %d", n, names, kept)
		}
		runtime.GC()
		held := 0
		for i := range names {
			if a.Claim(fmt.Sprint("c.e.", i)).Phase() == lease.PhaseHeld {
				held++
			}
		}
		if held != kept {
			t.Errorf("the session holds %d claims, want %d", held, kept)
		}
		natstest.Check(t, a.Leave(within(t, time.Minute)))
	})
}
