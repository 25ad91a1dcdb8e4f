package lease_test

import (
	"encoding/json"
	"strconv"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Somebody who can publish on the feed guesses the next revision. So the forged message passes for the record
// itself, and every guard holds.

func TestForgedLeaseDoesNotEndItsHolder(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		inc := stateOf(a).Incarnation
		w := b.Challenger("a", inc)
		e := natstest.Must(b.Bucket().Get(t.Context(), lease.KeySession("a")))(t)
		forged := natstest.Must(json.Marshal(lease.SessionRecord{Key: e.Key, PID: "a", Inc: inc, LeaseMS: 500}))(t)
		began := time.Now()
		w.See(kv.Entry{Key: e.Key, Rev: e.Rev, Value: forged, Seen: began})
		a.link.Cut() // the revision stays, until its holder has lost the lease
		for over, wait := w.Challenge(t.Context()); !over; over, wait = w.Challenge(t.Context()) {
			time.Sleep(max(wait, time.Millisecond))
		}
		if took := time.Since(began); took < ttl || took > ttl+ttl/50+200*time.Millisecond {
			t.Errorf("ended after %v on the word of a forged record, want after the lease of %v", took, ttl)
		}
		a.link.Heal()
		leave(t, a, b)
	})
}

func TestForgedReleaseDoesNotUnseatItsHolder(t *testing.T) {
	for i := range 10 { // b may hear of both at once
		natstest.RunBubble(t, strconv.Itoa(i), forgeRelease)
	}
}

func forgeRelease(t *testing.T, s *natstest.Server) {
	a, b, c := start(t, s, "a"), start(t, s, "b"), start(t, s, "c")
	acquire(t, a, "c.e.x", 0)
	won := natstest.Go(func() *lease.Grant {
		g, _ := b.Claim("c.e.x").Acquire(within(t, time.Minute), 0)
		return g
	})
	time.Sleep(time.Second)
	e := natstest.Must(c.Bucket().Get(t.Context(), "c.e.x"))(t)
	stream := natstest.Stream(t, natstest.JetStream(t, c.nc), "KV_fab_test_production").CachedInfo().State.LastSeq
	// Both messages use one connection, so that nothing comes between them: the forged release, and the
	// record with that revision, which gives the claim to c.
	forge(t, c.nc, "c.e.x", stream+1, lease.ClaimRecord{Key: "c.e.x", State: "released", PID: "a", Term: 1})
	record, err := json.Marshal(lease.ClaimRecord{Key: "c.e.x", State: "held", PID: "c", Inc: stateOf(c).Incarnation, Term: 2, Nonce: "n"})
	natstest.Check(t, err)
	rev, err := c.Bucket().Put(t.Context(), kv.Write{Key: "c.e.x", Value: record, GuardRev: e.Rev})
	if err != nil || rev != stream+1 {
		t.Fatalf("stored at %d, %v; the test shows nothing but at %d", rev, err, stream+1)
	}
	if g := <-won; g != nil {
		t.Errorf("b leads term %d beside c", g.Term)
	}

	leave(t, a, b, c)
}
