package lease_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Only duplicates get a reply. Each says that an earlier attempt was stored, but not when.
func TestDuplicateExtendsNoLease(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		s, a := w.s, crashAtEnd(t, w.join(t, "a", ttl))
		s.setScript(func(m message) bool {
			if s.bucket.storedWithID(m) == 0 && isRenewal(m) {
				m.reply = ""
			}
			s.serve(m)
			return true
		})
		time.Sleep(ttl)
		if _, err := a.Held(within(t, 4*ttl)); err == nil {
			t.Error("the lease is valid without an acknowledgement")
		}

		s.setScript(nil)
		if s.duplicateCount() == 0 {
			t.Error("no renewal was a duplicate")
		}
		natstest.Must(a.Held(within(t, ttl/2)))(t)
	})
}

// The replies to the first two attempts are lost, so the third is a duplicate of the second.
func TestDuplicateIsRepeatedWithoutBackoff(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		crashAtEnd(t, w.join(t, "a", ttl))
		var attempts []time.Time
		w.s.setScript(func(m message) bool {
			if isRenewal(m) {
				attempts = append(attempts, time.Now())
				if len(attempts) <= 2 {
					m.reply = ""
				}
			}
			w.s.serve(m)
			return true
		})
		time.Sleep(2 * ttl)
		w.s.setScript(nil)

		if gap := attempts[3].Sub(attempts[2]); gap > 10*time.Millisecond {
			t.Errorf("the attempt after the duplicate left %v later, want no delay", gap)
		}
	})
}

// In each row, the first attempt that gets a reply has time for one round trip, but not for two.
func TestLostRepliesCostNoLease(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		lease, grace, roundTrip time.Duration
		lostReplies             int
	}{
		{lease: 5000 * ms, roundTrip: 240 * ms, lostReplies: 2},
		{lease: 4000 * ms, roundTrip: 90 * ms, lostReplies: 2},
		{lease: 5000 * ms, roundTrip: 1000 * ms, lostReplies: 1},
		{lease: 5000 * ms, grace: 800 * ms, roundTrip: 400 * ms, lostReplies: 1},
	} {
		run := func(t *testing.T, w *simWorld) {
			var toLose atomic.Int64
			w.s.setScript(func(m message) bool {
				if !isRenewal(m) {
					return false
				}
				if toLose.Add(-1) >= 0 {
					m.reply = ""
				}
				w.s.after(tt.roundTrip, func() { w.s.serve(m) })
				return true
			})
			a := crashAtEnd(t, w.join(t, "a", tt.lease))
			work := natstest.Must(a.Held(t.Context()))(t).Context(tt.grace)

			time.Sleep(2 * tt.lease)
			toLose.Store(int64(tt.lostReplies))
			time.Sleep(2 * tt.lease)
			if err := context.Cause(work); err != nil {
				t.Errorf("the work has ended: %v", err)
			}
		}
		t.Run(tt.roundTrip.String(), func(t *testing.T) { scripted(t, run) })
	}
}

// The bucket stores the test's record, a renewal's first attempt, one retry for each ID, and the
// attempt that is acknowledged.
func TestRetriesDuringAStallAreStoredOnce(t *testing.T) {
	natstest.Medium(t)
	for stall, maxStored := range map[time.Duration]int{30 * time.Second: 10, 100 * time.Second: 16} {
		natstest.RunBubble(t, stall.String(), func(t *testing.T, s *natstest.Server) {
			_, nc := connect(t, s)
			a := crashAtEnd(t, startIn(t, opened(t, nc), config(t, "a")))
			inc := natstest.Must(a.Held(t.Context()))(t).Incarnation
			disk := s.SlowDisk(natstest.BucketWrites, time.Millisecond)
			disk.Stall(stall)

			natstest.Check(t, a.PutAsIncarnation(t.Context(), "n.a.lapse", inc, []byte("{}"), 0))
			natstest.Must(a.Held(within(t, ttl)))(t)

			if got := disk.Stored(); got > maxStored {
				t.Errorf("%d writes were stored, want at most %d", got, maxStored)
			}
		})
	}
}

// Challengers end a session whose record has not changed for a lease.
func TestRetriesWithoutRepliesChangeTheRecordForALimitedTime(t *testing.T) {
	for _, lease := range []time.Duration{time.Second, ttl} {
		scripted(t, func(t *testing.T, w *simWorld) {
			crashAtEnd(t, w.join(t, "a", lease))
			stored := []time.Time{time.Now()}
			w.s.setScript(func(m message) bool {
				if isRenewal(m) {
					m.reply = ""
					if w.s.bucket.storedWithID(m) == 0 {
						stored = append(stored, time.Now())
					}
				}
				w.s.serve(m)
				return true
			})
			time.Sleep(20 * lease)
			w.s.setScript(nil)

			for i := 1; i < len(stored); i++ {
				if gap := stored[i].Sub(stored[i-1]); gap >= lease {
					t.Errorf("the record was unchanged for %v, want less than the lease of %v", gap, lease)
				}
			}
			if last := stored[len(stored)-1].Sub(stored[0]); last < 8*lease || last > 12*lease {
				t.Errorf("the record changed for %v, want 8 to 12 leases of %v", last, lease)
			}
		})
	}
}

func TestOnlySlowRenewalsOnOneServerHaveAnID(t *testing.T) {
	for _, tt := range []struct {
		replicas  int
		roundTrip time.Duration
		wantID    bool
	}{
		{replicas: 1, roundTrip: time.Millisecond},
		{replicas: 1, roundTrip: 60 * time.Millisecond, wantID: true},
		{replicas: 3, roundTrip: 60 * time.Millisecond},
	} {
		scriptedReplicas(t, tt.replicas, func(t *testing.T, w *simWorld) {
			crashAtEnd(t, w.join(t, "a", ttl))
			w.s.countRequests(2*ttl, tt.roundTrip)

			w.s.mu.Lock()
			defer w.s.mu.Unlock()
			if got := len(w.s.bucket.byID); (got > 0) != tt.wantID {
				t.Errorf("%+v: %d renewals had an ID", tt, got)
			}
		})
	}
}
