package lock_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/locksweep"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// abandonLocks stores n locks as a crash of the server brings them back: each is held by another
// process, which left so long ago that its claim has expired.
func abandonLocks(t *testing.T, p process, n int) {
	bucket := inside.Host(p.node).Session.Bucket()
	for i := range n {
		holder := lockrecord.Entry{PID: fmt.Sprint("gone-", i), Inc: 1, ID: 1, Limit: 1, Slot: 1}
		record := lockrecord.Record{Key: lockrecord.Key(holder.PID), Entries: []lockrecord.Entry{holder}}
		natstest.Must(bucket.Put(t.Context(), kv.Write{Key: record.Key, Value: record.Encode()}))(t)
	}
}

func sweepBriefly(t *testing.T, p process, onWait func(int)) {
	sweeper := locksweep.Sweeper{Session: inside.Host(p.node).Session, Logger: natstest.Logger(t, "sweeper"), Marker: bucketkey.BriefLockSweep}
	sweeper.RunBriefly(t.Context(), onWait)
}

func TestAbandonedLocksAreRemoved(t *testing.T) {
	natstest.Medium(t)
	for name, sweep := range map[string]func(*testing.T, *natstest.Server){
		"by a coordinator that uses no locks": func(t *testing.T, s *natstest.Server) { join(t, s, "b", mutex) },
		"by a guest that uses locks": func(t *testing.T, s *natstest.Server) {
			release(t, join(t, s, "b", mutex, guest).acquire(t, "x"))
		},
		"by a short command": func(t *testing.T, s *natstest.Server) { sweepBriefly(t, join(t, s, "b", mutex, guest), func(int) {}) },
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			abandonLocks(t, join(t, s, "a", mutex, guest), 40)
			began := time.Now()
			sweep(t, s)
			time.Sleep(4 * ttl)
			if left := stored(t, s.Connect(), stream, allLocks); len(left) > 0 || time.Since(began) > 6*ttl {
				t.Errorf("%d locks are left after %v, want none", len(left), time.Since(began))
			}
		})
	}
}

func TestShortCommandDoesNotWaitForAFewAbandonedLocks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		p := join(t, s, "a", mutex, guest)
		abandonLocks(t, p, 3)
		began := time.Now()
		sweepBriefly(t, p, func(int) {})
		if took := time.Since(began); took > time.Millisecond {
			t.Errorf("the sweep took %v, want no wait", took)
		}
	})
}

// The holder's lease has expired by the server's clock, but it renews during the challenge.
func TestSweepKeepsAHolderThatRenews(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		holder, sweeper := join(t, s, "holder", mutex, guest), join(t, s, "sweeper", mutex, guest)
		bucket := inside.Host(sweeper.node).Session.Bucket()
		held := holder.acquire(t, "x")
		holder.link.Cut()
		time.Sleep(ttl + time.Second)
		abandonLocks(t, sweeper, 40)

		ctx, renewed := natstest.Within(t, 8*ttl), make(chan struct{})
		renew := func() {
			defer close(renewed)
			for ; ctx.Err() == nil; time.Sleep(ttl / 4) {
				session, _ := bucket.Get(ctx, bucketkey.Session("holder"))
				bucket.Put(ctx, kv.Write{Key: session.Key, Value: session.Value, GuardRev: session.Rev})
			}
		}
		sweepBriefly(t, sweeper, func(int) { go renew() })
		if e := natstest.Must(bucket.Get(t.Context(), lockrecord.Key("x")))(t); e.Rev != held.Token() {
			t.Errorf("the lock's record is %q, want it unchanged", e.Value)
		}
		<-renewed
	})
}
