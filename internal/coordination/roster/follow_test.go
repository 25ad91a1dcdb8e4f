package roster_test

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A viewRelay forwards requests from natstest.RelayDomain to JetStream. It counts those that concern the
// view, and can withhold them.
type viewRelay struct {
	reads        atomic.Int64 // of the view
	pageReads    atomic.Int64 // of its pages, which are always answered
	silent, down atomic.Bool  // the view is not answered for, or with an error
	writeless    atomic.Bool  // the view is not written
}

func newViewRelay(t *testing.T, s *natstest.Server) *viewRelay {
	d := new(viewRelay)
	s.RelayAPI(func(m *nats.Msg) bool {
		if strings.Contains(m.Subject, "STREAM.MSG.GET") && bytes.Contains(m.Data, []byte(`.v.x"`)) {
			if !bytes.Contains(m.Data, []byte(`_production.v.x"`)) {
				d.pageReads.Add(1)
				return false
			}
			d.reads.Add(1)
			switch {
			case d.silent.Load():
				return true
			case d.down.Load():
				m.Respond([]byte(`{"error":{"code":503,"err_code":10008,"description":"temporarily unavailable"}}`))
				return true
			}
		}
		return d.writeless.Load() && strings.HasSuffix(m.Subject, ".v.x")
	})
	return d
}

func viaRelay(p *testNode) { p.domain = natstest.RelayDomain }

// A follower that has missed one announcement has its view with the next beacon, without asking anybody. A
// step that is announced again changes nothing.
func TestMissedStepComesAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h, d := newSignalBus(), newViewRelay(t, s)
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false, viaRelay)
		a.wants.Store(named("a"))
		b.awaitMembers(t, 1)
		d.silent.Store(true)
		h.mute(true)
		a.wants.Store(named("a", "b"))
		a.awaitMembers(t, 2)
		h.mute(false)
		began := time.Now()
		b.awaitMembers(t, 2)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("the view came after %v, want two beacons", took)
		}
		if n := d.reads.Load(); n > 1 {
			t.Errorf("%d reads, want only the first", n)
		}
		_, changed := b.View()
		select {
		case <-changed:
			t.Error("another view, after a beacon without news")
		case <-time.After(30 * time.Second):
		}
	})
}

// A coordinator is heard within 5 s after a change. After that it is heard as often if there are few
// members, and less often if there are many.
func TestBeaconsOfMany(t *testing.T) {
	for _, c := range []struct {
		members int
		every   time.Duration
	}{{10, 5 * time.Second}, {1000, 10 * time.Second}} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			h, said := newSignalBus(), make(chan time.Time, 100)
			stop := natstest.Must((&busClient{h: h}).OnSignal("", func(string, []byte) { said <- time.Now() }))(t)
			defer stop()
			var all []string
			for i := range c.members {
				all = append(all, fmt.Sprint(i))
			}
			a := startNode(t, s, h, "a", true)
			a.wants.Store(named(all...))
			a.awaitMembers(t, c.members)
			last := <-said // of the change
			if gap := (<-said).Sub(last); gap > 5*time.Second {
				t.Errorf("%d members heard nothing for %v after a change", c.members, gap)
			}
			last = <-said
			for range 5 {
				now := <-said
				if gap := now.Sub(last).Round(time.Second); gap != c.every {
					t.Errorf("%d members heard a beacon after %v, want %v", c.members, gap, c.every)
				}
				last = now
			}
		})
	}
}

// The followers of a large view do not all read it at the same moment. They do not read it at all if they
// hear meanwhile what it is.
func TestFollowersOfManyDoNotReadAtOnce(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h, d := newSignalBus(), newViewRelay(t, s)
		a := startNode(t, s, h, "a", true)
		var all []string
		for i := range 1003 {
			all = append(all, fmt.Sprint(i))
		}
		a.wants.Store(named(all[:1000]...))
		a.awaitMembers(t, 1000)
		var followers []*testNode
		for i := range 20 {
			b := startNode(t, s, h, fmt.Sprint("f", i), false, viaRelay)
			b.awaitMembers(t, 1000)
			followers = append(followers, b)
		}

		before := d.reads.Load()
		for _, b := range followers {
			b.session.Bucket().ResyncWatches()
		}
		a.wants.Store(named(all[:1001]...))
		<-time.After(2 * time.Second)
		if n := d.reads.Load() - before; n > 8 {
			t.Errorf("%d of 20 followers read a view of which they hear within 50 ms", n)
		}

		h.mute(true)
		a.wants.Store(named(all[:1002]...))
		a.awaitMembers(t, 1002)
		h.mute(false)
		before = d.reads.Load()
		a.wants.Store(named(all...))
		a.awaitMembers(t, 1003)
		began := time.Now()
		<-time.After(100 * time.Millisecond)
		if n := d.reads.Load() - before; n > 8 {
			t.Errorf("%d of 20 followers read within 100 ms after a gap", n)
		}
		for _, b := range followers {
			b.awaitMembers(t, 1003)
		}
		if took := time.Since(began); took > 1100*time.Millisecond {
			t.Errorf("the view was read after %v, want a second", took)
		}
	})
}

// If a view was announced and is nowhere, followers give up looking for it, however often reads had failed
// before.
func TestForgedViewIsNotLookedForForEver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h, d := newSignalBus(), newViewRelay(t, s)
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false, viaRelay)
		a.wants.Store(named("a"))
		v := b.awaitMembers(t, 1)
		a.Close()
		forger := &busClient{h: h, pid: "c"}
		d.down.Store(true)
		for range 2 {
			forger.Signal("view-x", roster.Named("c", 99, v.Token))
			<-time.After(30 * time.Second)
		}
		d.down.Store(false)
		<-time.After(10 * time.Second)
		before := d.reads.Load()
		<-time.After(time.Minute)
		if n := d.reads.Load() - before; n > 10 {
			t.Errorf("%d reads in a minute, want one each 10 s or more", n)
		}
	})
}

// Somebody removes the record of a view. The coordinator writes it again, although no member comes or goes:
// otherwise processes that only read would see nobody. What the members were given is still there, so nobody else
// gets it.
func TestRemovedViewIsWrittenAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a := startNode(t, s, h, "a", true, func(p *testNode) {
			p.plan = func(before, next *roster.View) bool { // gives a member what it has, and otherwise something new
				for _, m := range next.Members {
					if old, ok := before.Find(m.PID); ok {
						m.Assignment = old.Assignment
					} else {
						m.Slots = fmt.Sprint(before.Epoch)
					}
				}
				return false
			}
		})
		b := startNode(t, s, h, "b", false)
		a.wants.Store(named("a", "b"))
		before := b.awaitMembers(t, 2)
		_, rev := stored(t, a)
		natstest.Must(b.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", GuardRev: rev, Absent: true}))(t)
		time.Sleep(time.Minute)
		if e, err := b.session.Bucket().Get(t.Context(), "v.x"); err != nil || e.Value == nil {
			t.Errorf("after a minute the record is %q, %v", e.Value, err)
		}
		a.wants.Store(named("a", "b", "c"))
		after := b.awaitMembers(t, 3)
		for _, m := range before.Members {
			if now, _ := after.Find(m.PID); now.Assignment != m.Assignment {
				t.Errorf("%s was given %v, and %v after the record was removed", m.PID, m.Assignment, now.Assignment)
			}
		}
	})
}

// The bucket has an older view than its members, as after a backup was put back. The coordinator goes on from the
// last view that they have seen, so that they follow the next one.
func TestStoredViewIsOlderThanTheMembers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false)
		a.wants.Store(named("a"))
		b.awaitMembers(t, 1)
		old := natstest.Must(b.session.Bucket().Get(t.Context(), "v.x"))(t)
		a.wants.Store(named("a", "b"))
		b.awaitMembers(t, 2)
		a.wants.Store(named("a", "b", "c"))
		before := b.awaitMembers(t, 3)
		_, rev := stored(t, a)
		natstest.Must(b.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", Value: old.Value, GuardRev: rev}))(t)
		a.wants.Store(named("a", "b", "c", "d"))
		if after := b.awaitMembers(t, 4); after.Epoch <= before.Epoch {
			t.Errorf("epoch %d after %d", after.Epoch, before.Epoch)
		}
	})
}

// The server has forgotten the last coordinator and its view, which the members have seen. They follow no view with a
// lower token, so the next coordinator claims the roster again until its token is higher.
func TestMembersHaveSeenALaterCoordinator(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false)
		a.wants.Store(named("a", "b"))
		v := b.awaitMembers(t, 2)
		_, rev := stored(t, a)
		(&busClient{h: h, pid: "c"}).Signal("view-x", roster.Next("c", v, rev+2))
		time.Sleep(time.Second)
		old := natstest.Must(b.session.Bucket().Get(t.Context(), "v.x"))(t)
		natstest.Must(b.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", Value: old.Value, GuardRev: rev}))(t)
		a.wants.Store(named("a", "b", "d"))
		b.awaitMembers(t, 3)
	})
}

// A later release may add fields to a view and to its members. They are still there after this release has
// coordinated, and all members have them.
func TestViewsOfALaterLevel(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a, b := startNode(t, s, h, "a", true), startNode(t, s, h, "b", false)
		a.wants.Store(named("a"))
		a.awaitMembers(t, 1)
		e := natstest.Must(a.session.Bucket().Get(t.Context(), "v.x"))(t)
		value := strings.Replace(string(e.Value), `{`, `{"later":{"deep":[1]},`, 1)
		natstest.Must(a.session.Bucket().Put(t.Context(), kv.Write{Key: "v.x", Value: []byte(value), GuardRev: e.Rev}))(t)
		next := named("a", "c")
		next[1].Level, next[1].More = 3, json.RawMessage(`{"load":3}`)
		a.wants.Store(next)
		for _, p := range []*testNode{a, b} {
			m, ok := p.awaitMembers(t, 2).Find("c")
			if !ok || m.Level != 3 || string(m.More) != `{"load":3}` {
				t.Errorf("%s sees %+v, want its level and all that it says", p.session.PID(), m)
			}
		}
		var err error
		if e, err = a.session.Bucket().Get(t.Context(), "v.x"); err != nil || !strings.Contains(string(e.Value), `"later":{"deep":[1]}`) {
			t.Errorf("the view is %s, %v, without what a later release had said", e.Value, err)
		}
		if packed := strings.Contains(string(e.Value), `"packed":`); !packed {
			t.Errorf("the view is stored as %s", e.Value)
		}
		if v, err := roster.ParseView(e); err != nil || len(v.Members) != 2 || string(v.Members[1].More) != `{"load":3}` {
			t.Errorf("%s is read as %+v, %v", e.Value, v, err)
		}
	})
}

// A view with pages is not fetched again while it is current. If the read of its head times out,
// the follower repeats that read. It neither fetches the pages nor waits for a beacon.
func TestFollowerChecksTheHeadOfALongView(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h, d := newSignalBus(), newViewRelay(t, s)
		a := startNode(t, s, h, "a", true, func(p *testNode) { p.writesPages = true })
		var all []string
		for range 301 {
			all = append(all, rand.Text())
		}
		a.wants.Store(named(all[:300]...))
		a.awaitMembers(t, 300)
		h.mute(true) // before b starts, which could otherwise get the view from its announcement
		b := startNode(t, s, h, "b", false, viaRelay)
		b.awaitMembers(t, 300)
		if d.pageReads.Swap(0) == 0 {
			t.Fatal("the view has no pages")
		}

		reconnectWithOneTimeout := func() {
			d.silent.Store(true)
			b.session.Bucket().ResyncWatches()
			time.Sleep(500 * time.Millisecond)
			d.silent.Store(false)
			time.Sleep(2 * time.Second)
		}
		d.reads.Store(0)
		reconnectWithOneTimeout()
		if got := d.reads.Load(); got != 2 {
			t.Errorf("%d reads of the head, want 2", got)
		}
		if got := d.pageReads.Load(); got != 0 {
			t.Errorf("%d reads of the pages of a current view, want none", got)
		}

		a.wants.Store(named(all...))
		a.awaitMembers(t, 301)
		reconnectWithOneTimeout()
		if v, _ := b.View(); len(v.Members) != 301 {
			t.Errorf("the follower has %d members after a missed change, want 301", len(v.Members))
		}
	})
}

// Each late follower reads the view. With a copy of its own, memory would grow with the square of
// the nodes in a process.
func TestLateFollowersOfOneProcessShareTheirMembers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		a := startNode(t, s, h, "a", true)
		a.wants.Store(named("a", "b", "c"))
		a.awaitMembers(t, 3)
		h.mute(true)

		first := startNode(t, s, h, "b", false).awaitMembers(t, 3)
		second := startNode(t, s, h, "c", false).awaitMembers(t, 3)

		for i, want := range first.Members {
			if got := second.Members[i]; got != want {
				t.Errorf("the second follower has %s at %p, want it at %p", want.PID, got, want)
			}
		}
	})
}
