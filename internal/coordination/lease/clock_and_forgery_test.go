package lease_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// forge publishes on the feed what the bucket does not hold.
func forge(t *testing.T, nc *nats.Conn, key string, rev uint64, record any) {
	t.Helper()
	data := natstest.Must(json.Marshal(record))(t)
	m := nats.NewMsg("fab.test.production.kv." + key)
	m.Data = data
	m.Header.Set("Fab-Guard", "0")
	m.Header.Set("Nats-Sequence", strconv.FormatUint(rev, 10))
	natstest.PublishMsg(t, nc, m)
	natstest.Flush(t, nc)
}

func TestForgedFeedEndsNobody(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		ga := acquire(t, a, "c.e.x", 0)
		next := make(chan *lease.Grant, 1)
		acquireInBackground(t, b, 0, next)
		time.Sleep(time.Second)
		for _, huge := range []uint64{ga.Token + 1, 1 << 62} {
			forge(t, b.nc, "c.p.a", huge, lease.PIDRecord{Key: "c.p.a", State: "dead", PID: "a"})
			time.Sleep(4 * ttl)
			forge(t, b.nc, "s.a", huge, lease.SessionRecord{Key: "s.a", PID: "a", Inc: 1, LeaseMS: 1})
			forge(t, b.nc, "c.e.x", huge, lease.ClaimRecord{Key: "c.e.x", State: "released", PID: "a", Term: 70})
			time.Sleep(4 * ttl)
		}
		select {
		case <-next:
			t.Fatal("another took the claim because of a message on the feed")
		default:
		}
		if st, _ := a.State(); st.Hold == nil || !ga.Valid() {
			t.Error("the holder was ended by a message on the feed")
		}
		a.crash()
		began := time.Now()
		g := <-next
		if took := time.Since(began); took > ttl+ttl/50+200*time.Millisecond {
			t.Errorf("taken %v after the crash, want within a lease: the forged messages are forgotten", took)
		}
		if g.Term != ga.Term+1 {
			t.Errorf("term %d after %d", g.Term, ga.Term)
		}
		leave(t, b)
	})
}

// A renewal comes within the grace of a term. The term ends, but the hold goes on. The next campaign with
// that grace must get a grant that lasts, whether it begins before the renewal or after it.
func TestGrantAfterOneThatEndedInItsGrace(t *testing.T) {
	for pause, most := range map[time.Duration]uint64{0: 3, 10 * time.Second: 2} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			const grace = 2 * time.Second
			a := start(t, s, "a")
			g, hold := acquire(t, a, "c.e.x", grace), stateOf(a)
			g.ReleaseWhenLost()
			time.Sleep(min(pause, ttl/2))
			a.link.Cut()
			<-g.Context().Done()
			if !errors.Is(context.Cause(g.Context()), lease.ErrLost) || !hold.Valid(0) {
				t.Fatal("want the grant ended and the hold not")
			}
			a.link.Heal()
			time.Sleep(pause)
			g = acquire(t, a, "c.e.x", grace)
			if time.Sleep(time.Minute); !g.Valid() || stateOf(a) != hold {
				t.Errorf("after %v: term %d has ended (%v), or the lease has lapsed", pause, g.Term, context.Cause(g.Context()))
			}
			if g.Term > most {
				t.Errorf("after %v it is term %d: terms were taken and given back in a loop", pause, g.Term)
			}
			leave(t, a)
		})
	}
}

// If a hold cannot be renewed and is nearly over, no claim is taken under it: the grant would have to end at
// once.
func TestNothingIsTakenWithinTheGrace(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		gb := acquire(t, b, "c.e.x", 0)
		a.link.CutReplies()
		time.Sleep(ttl * 3 / 4)
		got := make(chan *lease.Grant, 1)
		acquireInBackground(t, a, 2*time.Second, got)
		a.link.Heal()
		release(t, gb)
		if g := <-got; g.Term != 2 || !g.Valid() {
			t.Errorf("grant of term %d, valid %t, want term 2", g.Term, g.Valid())
		}
		leave(t, a, b)
	})
}

// leadThatMaySleep starts a session that has a claim. asleep is for how long its machine was suspended, as the clock
// tells.
func leadThatMaySleep(t *testing.T, s *natstest.Server) (*natstest.Link, *lease.Session, *lease.Grant, *atomic.Int64) {
	t.Helper()
	asleep := new(atomic.Int64)
	link, nc := connect(t, s)
	cfg := config(t, "a")
	cfg.Clock = func() time.Duration { return time.Duration(asleep.Load()) }
	session := startIn(t, opened(t, nc), cfg)
	g := acquire(t, session, "c.e.x", 0)
	return link, session, g, asleep
}

func TestSuspendedMachineHoldsNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, session, g, asleep := leadThatMaySleep(t, s)
		g.ReleaseWhenLost()
		asleep.Add(int64(ttl)) // it wakes up: no timer has fired yet
		if g.Valid() {
			t.Error("a grant is valid after the machine slept for a lease")
		}
		if st, _ := session.State(); st.Hold.Valid(0) {
			t.Error("a hold is valid after the machine slept for a lease")
		}
		<-g.Context().Done() // by the next renewal at the latest
		if cause := context.Cause(g.Context()); !errors.Is(cause, lease.ErrLost) {
			t.Errorf("cause = %v, want ErrLost", cause)
		}
		hold, err := session.Held(t.Context())
		if err != nil || !hold.Valid(0) {
			t.Fatalf("Held = %v, want the session to resume: nobody ended it", err)
		}
		natstest.Check(t, session.Leave(within(t, 10*time.Second)))
	})
}

// A machine wakes up after its leases have run out, and NATS does not answer. The contexts of its terms end when the
// next renewal is due, and not when that has failed.
func TestContextsEndSoonAfterASuspension(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link, session, g, asleep := leadThatMaySleep(t, s)
		link.Cut()
		asleep.Add(int64(ttl))
		woke := time.Now()
		<-g.Context().Done()
		if took := time.Since(woke); took > ttl*3/8 {
			t.Errorf("the context ended after %v, want %v at most", took, ttl*3/8)
		}
		session.Fail(errors.New("the test is over"))
		session.Leave(t.Context())
	})
}

// A PID that is taken again still has an old session record until the first renewal. This record is no sign
// that the new incarnation is silent.
func TestYoungIncarnationIsNotEndedByAnOldSession(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		leave(t, a)
		e, err := b.Bucket().Get(t.Context(), bucketkey.Session("a"))
		if err != nil || e.Value == nil {
			t.Fatalf("the session of a = %v, %v, want the old record", e, err)
		}
		time.Sleep(20 * time.Second)
		w := b.Challenger("a", e.Rev+1000)
		w.See(e) // learned long ago
		over, wait := w.Challenge(t.Context())
		if over || wait < ttl/2 {
			t.Errorf("Challenge = %t, %v right after the PID was taken, want a lease of patience", over, wait)
		}
		leave(t, b)
	})
}

var feedSub = regexp.MustCompile(`SUB fab\.`)

// startWithoutFeed starts a session that gets nothing from the feed.
func startWithoutFeed(t *testing.T, s *natstest.Server, pid string) *lease.Session {
	t.Helper()
	deafen := func(b []byte) { // it subscribes to something else
		for _, at := range feedSub.FindAllIndex(b, -1) {
			copy(b[at[0]:at[1]], "SUB deaf")
		}
	}
	return startTapped(t, s, s.Link(), pid, deafen).Session
}

// The notification that somebody has removed a claim is lost, although the holder is connected. The holder finds out by itself,
// however many claims it holds.
func TestHolderFindsRemovedClaimWithoutNotification(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startWithoutFeed(t, s, "a")
		lose := func(key string) {
			t.Helper()
			g := acquire(t, a, key, 0)
			time.Sleep(3 * time.Minute)
			if !g.Valid() {
				t.Fatalf("the grant has ended: %v", context.Cause(g.Context()))
			}
			natstest.Remove(t, s.Connect(), "$KV.fab_test_production."+key)
			natstest.AwaitWithin(t, 4*ttl, "the holder to see that "+key+" was removed", g.Context().Done())
		}
		lose("c.e.x")
		for i := range 120 {
			acquire(t, a, fmt.Sprint("c.e.", i), 0)
		}
		lose("c.e.y")
		natstest.Check(t, a.Leave(within(t, 10*time.Second)))
	})
}

// A challenger that gets no change notifications reads everything every 5 s. Some leases are shorter, so the challenger may
// believe that a live session is silent.
func TestChallengerWithoutNotificationsEndsNobody(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), startWithoutFeed(t, s, "b")
		ga := acquire(t, a, "c.e.x", 0)
		if _, err := b.Claim("c.e.x").Acquire(within(t, 20*time.Minute), 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Acquire beside a living holder = %v, want its context's cause", err)
		}
		if !ga.Valid() {
			t.Error("the holder was ended")
		}
		a.crash()
		began := time.Now()
		acquire(t, b, "c.e.x", 0)
		if took := time.Since(began); took > 2*ttl+2*kv.Reread {
			t.Errorf("taken %v after the crash", took)
		}
		natstest.Check(t, b.Leave(within(t, 10*time.Second)))
	})
}

// Somebody who can publish on the feed guesses the next revision. So the forged message passes for the record
// itself, and every guard holds.

func TestForgedLeaseDoesNotEndItsHolder(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		inc := stateOf(a).Incarnation
		w := b.Challenger("a", inc)
		e := natstest.Must(b.Bucket().Get(t.Context(), bucketkey.Session("a")))(t)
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
	natstest.Long(t)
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
