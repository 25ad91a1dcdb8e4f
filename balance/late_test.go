package balance

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// wishOf reads what a member asks for, as the bucket holds it.
func wishOf(t *testing.T, m *seen) (w wish) {
	t.Helper()
	e, err := inside.Host(m.node).Session.Bucket().Get(within(t, time.Minute), groupKey("g", string(m.node.PID())))
	natstest.Check(t, err)
	natstest.Check(t, json.Unmarshal(e.Value, &w))
	return w
}

// landLate writes a wish of m's as if it had been on its way for long.
func landLate(t *testing.T, m *seen, w wish) {
	t.Helper()
	natstest.Check(t, inside.Host(m.node).Session.Want(within(t, time.Minute), w.Key, w.Inc, encoded(t, w), 0))
}

// A wish of an earlier membership arrives after those of the next one, in the same incarnation. The new
// membership keeps its indices until its work on them has stopped, and gets them back.
func TestClusterStrictLateWish(t *testing.T) {
	for name, gone := range map[string]bool{"of leaving": true, "of joining": false} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			cfg := Config{Mode: StrictIndex, Layout: Sticky, Workers: 2}
			a, b := in(t, s, "a", cfg), in(t, s, "b", cfg)
			a.await(t, "two of four", func() bool { return len(indices(a)) == 2 && a.Share().Total == 4 })
			late := wishOf(t, a)
			late.Gone = gone
			withdraw(t, a)
			var stopped atomic.Bool
			cfg.OnRevoke = func(ctx context.Context, _ []int) {
				select {
				case <-time.After(3 * time.Second):
				case <-ctx.Done():
				}
				stopped.Store(true)
			}
			a = inBy(t, a.node, a.link, cfg)
			a.await(t, "two of four again", func() bool { return len(indices(a)) == 2 && a.Share().Total == 4 })
			mine := indices(a)
			landLate(t, a, late)
			for range 1000 {
				for _, i := range mine {
					if !stopped.Load() && slices.Contains(indices(b), i) {
						t.Fatalf("b has %d while a works on it", i)
					}
				}
				time.Sleep(10 * time.Millisecond)
			}
			a.await(t, "two of four at last", func() bool { return len(indices(a)) == 2 && a.Share().Total == 4 })
			if got := wishOf(t, a); got.Gone {
				t.Errorf("the wish is %+v", got)
			}
			withdraw(t, a, b)
		})
	}
}

// A wish that is stored late hides a newer one before the coordinator has read that. The member writes the newer one
// again, although no view has changed.
func TestClusterLateWishHidesANewerOne(t *testing.T) {
	for _, mode := range []Mode{Default, StrictIndex, StrictEpoch} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			coordinator, b := in(t, s, "z", Config{Mode: mode, Passive: true}), in(t, s, "b", Config{Mode: mode, NotReady: true})
			late := wishOf(t, b)
			coordinator.link.CutReplies() // it learns of both wishes at once
			b.getReady(t)
			landLate(t, b, late)
			coordinator.link.Heal()
			b.awaitShare(t, time.Minute, 0, 1, 1)
			withdraw(t, b, coordinator)
		})
	}
}

// A wish that is stored late hides an acknowledgement. The member writes the acknowledgement again, even if the
// group's view changes every second.
func TestClusterStrictLateAcknowledgement(t *testing.T) {
	for name, restless := range map[string]bool{"in a quiet group": false, "in a restless group": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) { lateAcknowledgement(t, s, restless) })
	}
}

func lateAcknowledgement(t *testing.T, s *natstest.Server, restless bool) {
	cfg := Config{Mode: StrictIndex, Workers: 2}
	coordinator := in(t, s, "z", Config{Mode: StrictIndex, Passive: true})
	other := in(t, s, "y", Config{Mode: StrictIndex, NotReady: true})
	stopping, stop := make(chan struct{}), make(chan struct{})
	var once sync.Once
	cfg.OnRevoke = func(ctx context.Context, _ []int) {
		once.Do(func() { close(stopping) })
		<-stop
	}
	b := in(t, s, "b", cfg)
	late := wishOf(t, b)
	cfg.OnRevoke = nil
	node, done := nodeOn(t, s.Link(), "a"), make(chan *seen)
	go func() { done <- inBy(t, node, nil, cfg) }()
	<-stopping
	coordinator.link.CutReplies() // it learns of two wishes at once
	close(stop)
	natstest.Eventually(t, "the acknowledgement", func() bool { return wishOf(t, b).Acked != 0 })
	landLate(t, b, late)
	coordinator.link.Heal()
	var a *seen
	for n := 1; a == nil; n++ {
		if n > 10 {
			t.Fatal("a has not joined after 10 s")
		}
		if restless {
			other.resize(t, n)
		}
		select {
		case a = <-done:
		case <-time.After(time.Second):
		}
	}
	a.await(t, "0 and 1", func() bool { return len(indices(a)) == 2 && slices.Contains(indices(a), 0) })
	b.await(t, "2 and 3", func() bool { return len(indices(b)) == 2 && slices.Contains(indices(b), 2) })
	withdraw(t, a, b, coordinator, other)
}

// If the bucket is lost, a member does not repeat its acknowledgements in the next one, because epochs
// begin again there.
func TestClusterStrictForgetsWhatItAcknowledged(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := Config{Mode: StrictIndex, Workers: 2}
		b := in(t, s, "b", cfg)
		for range 3 {
			a := in(t, s, "a", cfg)
			b.await(t, "2 and 3", func() bool { return slices.Contains(indices(b), 2) })
			withdraw(t, a)
			leaveFabric(t, a.node)
			b.await(t, "0 and 1", func() bool { return slices.Contains(indices(b), 0) })
		}
		if wishOf(t, b).Acked == 0 {
			t.Fatal("b has given nothing up")
		}
		inc := b.node.Incarnation()
		natstest.Request(t, s.Connect(), "$JS.API.STREAM.DELETE.KV_fab_c_production", nil)
		natstest.Eventually(t, "a share in the new bucket", func() bool { return b.node.Incarnation() != inc && b.Share().First >= 0 })
		if w := wishOf(t, b); w.Acked != 0 || w.Inc == inc {
			t.Errorf("in the new bucket b says %+v", w)
		}
		withdraw(t, b)
	})
}

// A member whose connection was away reads the group's view when it is back, and does not
// wait for the next beacon.
func TestClusterReadsAfterAReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := in(t, s, "a", Config{}), in(t, s, "b", Config{})
		b.link.Sever()
		c := in(t, s, "c", Config{})
		a.awaitShare(t, time.Minute, 0, 1, 3)
		b.link.Heal()
		if took := b.awaitShare(t, time.Minute, 1, 1, 3); took > time.Second {
			t.Errorf("b has its share %v after it could connect again", took)
		}
		withdraw(t, a, b, c)
	})
}

// If an incarnation is over while its indices are being taken away, these have no holder. This also holds
// if its place is kept for the next incarnation.
func TestPlanFreesWhatAKeptPlaceWasGivingUp(t *testing.T) {
	k := kind{mode: StrictIndex, sticky: true}
	line := func(pid string, inc uint64) *roster.Member {
		return &roster.Member{PID: pid, Inc: inc, Ask: roster.Ask{Workers: 1, Stay: inc, Kind: k.String()}}
	}
	x, y := line("x", 1), line("y", 2)
	x.Slots, x.Going, x.Mark = "0", "1", 5
	before := &roster.View{Epoch: 5, Token: 1, Kind: k.String(), Units: 2, Members: []*roster.Member{x, y}}
	away := line("x", 1)
	away.Away = true
	next := &roster.View{Epoch: 6, Kind: k.String(), Units: 2, Members: []*roster.Member{away, line("y", 2)}}
	poll{ended: map[identity]bool{identityOf(x): true}, acked: map[identity]uint64{}}.plan(before, next)
	if x, _ := next.Find("x"); x.Slots != "0" || x.Going != "" {
		t.Errorf("x has %q, and is giving up %q", x.Slots, x.Going)
	}
	if y, _ := next.Find("y"); y.Slots != "1" {
		t.Errorf("y has %q, want 1", y.Slots)
	}
}

// All members of a strict group leave it at the same time, and their nodes stay in the fabric. Others take the work up
// much later. Then nothing is left of the former members but what the group needs.
func TestStrictAfterAllHaveLeft(t *testing.T) {
	natstest.Slow(t)
	for _, cfg := range []Config{{Mode: StrictIndex}, {Mode: StrictEpoch, Layout: Sticky}} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, b, n := in(t, s, "a", cfg), in(t, s, "b", cfg), nodeOn(t, s.Link(), "c")
			a.awaitShare(t, time.Minute, 0, 1, 2)
			var wg sync.WaitGroup
			wg.Go(func() { withdraw(t, a) })
			wg.Go(func() { withdraw(t, b) })
			wg.Wait()
			time.Sleep(5 * time.Minute)
			names, err := inside.Host(n).Session.Forget(t.Context(), lease.Groups, time.Minute, true)
			if err != nil || !slices.Equal(names, []string{"g"}) {
				t.Errorf("%v could be forgotten, %v; want g", names, err)
			}
			c := inBy(t, n, nil, cfg)
			c.awaitShare(t, time.Minute, 0, 1, 1)
			time.Sleep(5 * time.Minute)
			wishes, err := inside.Host(n).Session.Bucket().List(t.Context(), groupKey("g", "*"))
			if err != nil || len(wishes) != 1 {
				t.Errorf("%d wishes are left, %v; want that of c", len(wishes), err)
			}
		})
	}
}
