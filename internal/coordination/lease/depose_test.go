package lease_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// alwaysDepose treats every holder as dead.
var alwaysDepose = lease.Policy{Depose: func(context.Context, lease.Holder) error { return nil }}

func TestOnlyRostersAreTakenOnEvidence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		g := acquire(t, a, bucketkey.Election("x"), 0)
		if _, err := b.Claim(bucketkey.Election("x")).AcquireBy(within(t, time.Second), alwaysDepose); err == nil || !g.Valid() {
			t.Errorf("an election was taken on evidence: %v", err)
		}
		leave(t, a, b)
	})
}

// A holder that was deposed although it lives stops, and renews its session at once. From then on, evidence against its
// successor counts only if that one misses a renewal. The server refuses what the first holder still writes.
func TestDeposedHolder(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		key := bucketkey.RosterClaim("x")
		a, b, c := start(t, s, "a"), start(t, s, "b"), start(t, s, "c")
		first := acquire(t, a, key, 0)
		second := natstest.Must(b.Claim(key).AcquireBy(within(t, time.Second), alwaysDepose))(t)
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		if cause := context.Cause(first.Context()); !errors.Is(cause, lease.ErrDeposed) {
			t.Errorf("the first grant has ended with %v, want ErrDeposed", cause)
		}
		if err := first.Put(t.Context(), bucketkey.ElectionValue("x", "late"), nil); !errors.Is(err, lease.ErrFenced) {
			t.Errorf("a write under the first grant = %v, want ErrFenced", err)
		}
		if _, err := c.Claim(key).AcquireBy(within(t, 3*ttl), alwaysDepose); err == nil || !second.Valid() {
			t.Fatalf("wrong evidence has counted twice: %v", err)
		}
		b.crash()
		began := time.Now()
		if _, err := c.Claim(key).AcquireBy(within(t, 3*ttl), alwaysDepose); err != nil || time.Since(began) > ttl*6/10 {
			t.Errorf("the claim of a dead holder is taken after %v, %v; want half a lease", time.Since(began), err)
		}
		leave(t, a, c)
	})
}
