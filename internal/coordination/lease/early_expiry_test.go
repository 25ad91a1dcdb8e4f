package lease_test

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const guestLease = time.Minute

// joinGuest starts a session whose lease is longer than the fabric's longest.
func (w *simWorld) joinGuest(t *testing.T, pid string) *lease.Session {
	t.Helper()
	cfg := lease.Config{PID: pid, Lease: guestLease, Guest: true, Logger: simLogger(pid)}
	return natstest.Must(lease.Start(t.Context(), w.open(t, pid, simLongest), cfg))(t)
}

// expire removes a record without a delete marker, as the server does at the end of its TTL.
func (s *simServer) expire(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.bucket.keys, key)
}

// stripLease makes the claim of a PID look like one in an old store, which states no lease.
func (s *simServer) stripLease(t *testing.T, pid string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	record := s.bucket.keys[bucketkey.PIDClaim(pid)]
	var fields map[string]json.RawMessage
	natstest.Check(t, json.Unmarshal(record.value, &fields))
	delete(fields, "lease_ms")
	record.value = natstest.Must(json.Marshal(fields))(t)
	s.bucket.keys[bucketkey.PIDClaim(pid)] = record
}

// A guest stops renewing, and a server whose clock is ahead removes its session at once. Every way
// of ending the guest must still take the guest's lease, and must then succeed.
func TestExpiredSessionDoesNotShortenTheLease(t *testing.T) {
	type endFunc func(t *testing.T, w *simWorld, s *lease.Session, inc uint64) (ended bool)
	campaign := func(t *testing.T, _ *simWorld, s *lease.Session, _ uint64) bool {
		_, err := s.Claim("c.e.x").Acquire(within(t, 2*guestLease), 0)
		return err == nil
	}
	for name, tt := range map[string]struct {
		end          endFunc
		expiresAfter time.Duration // if 0, the challenger never sees the session
		oldHolder    bool
		guest        bool // the challenger is a guest too
	}{
		"waiting candidate":             {end: campaign, expiresAfter: time.Second},
		"new candidate":                 {end: campaign},
		"waiting candidate, old holder": {end: campaign, oldHolder: true, expiresAfter: time.Second},
		"new guest, old holder":         {end: campaign, oldHolder: true, guest: true},
		"EndLapsed": {end: func(t *testing.T, _ *simWorld, s *lease.Session, _ uint64) bool {
			return s.EndLapsed(t.Context(), "c.e.x")
		}},
		"EndIfSilent": {end: func(t *testing.T, _ *simWorld, s *lease.Session, inc uint64) bool {
			return natstest.Must(s.EndIfSilent(t.Context(), "a", inc))(t)
		}},
		"same PID": {end: func(t *testing.T, w *simWorld, _ *lease.Session, _ uint64) bool {
			return w.join(t, "a", simLongest).Leave(t.Context()) == nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			scripted(t, func(t *testing.T, w *simWorld) {
				var challenger *lease.Session
				if tt.guest {
					challenger = w.joinGuest(t, "b")
				} else {
					challenger = w.join(t, "b", simLongest)
				}
				defer challenger.Leave(t.Context())

				holder, renewed := w.joinGuest(t, "a"), time.Now()
				defer holder.Leave(t.Context())
				inc := natstest.Must(holder.Held(t.Context()))(t).Incarnation
				acquire(t, holder, "c.e.x", 0)
				holder.Fail(errors.New("crashed"))
				if tt.oldHolder {
					w.s.stripLease(t, "a")
				}
				time.AfterFunc(tt.expiresAfter, func() { w.s.expire(bucketkey.Session("a")) })
				time.Sleep(time.Millisecond)

				ended := tt.end(t, w, challenger, inc)
				if took := time.Since(renewed); !ended || took < guestLease || took > guestLease*3/2 {
					t.Errorf("ended = %t after %v, want true soon after %v", ended, took, guestLease)
				}
			})
		})
	}
}
