package lease_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestWaitersShareOneWatch makes several claims of one session wait for the same holder. A claim that stops
// waiting must not restart the wait of the others, and one that starts late must not wait for a whole lease
// of its own.
func TestWaitersShareOneWatch(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		const claims = 4
		key := func(i int) string { return fmt.Sprint("c.e.", i) }
		for i := range claims {
			acquire(t, a, key(i), 0)
		}
		won := make(chan error)
		await := func(ctx context.Context, i int) {
			go func() {
				_, err := b.Claim(key(i)).Acquire(ctx, 0)
				won <- err
			}()
		}
		first, giveUp := context.WithCancel(t.Context())
		await(first, 0)
		await(t.Context(), 1)
		time.Sleep(ttl)
		a.crash()
		began := time.Now()
		time.Sleep(ttl / 2)
		await(t.Context(), 2)
		time.Sleep(ttl / 10)
		giveUp()
		if err := <-won; err != context.Canceled {
			t.Errorf("the acquisition that was given up: %v", err)
		}
		await(t.Context(), 3)
		for range claims - 1 {
			natstest.Check(t, <-won)
		}
		if took := time.Since(began); took > ttl+ttl/50+200*time.Millisecond {
			t.Errorf("the last claim was taken after %v, want after the lease of %v", took, ttl)
		}
		for i := range claims {
			if p := b.Claim(key(i)).Phase(); (p == lease.PhaseHeld) != (i > 0) {
				t.Errorf("phase of claim %d: %d", i, p)
			}
		}
		leave(t, b)
	})
}

// A process takes claims of ever new names, and gives them back. The session keeps those that it still holds,
// and few others.
func TestSessionForgetsUnusedClaims(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		const names, kept = 400, 40
		for i := range names {
			g := acquire(t, a, fmt.Sprint("c.e.", i), 0)
			if i%(names/kept) == 0 {
				continue // nothing refers to the grant, but the claim is held
			}
			release(t, g)
			if i%20 == 1 {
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
