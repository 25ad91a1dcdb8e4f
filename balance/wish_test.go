package balance

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// inByDesk joins the group g under pid, and asks JetStream by way of a desk that hands on
// what is not to be withheld.
func inByDesk(t *testing.T, s *natstest.Server, pid string, cfg Config, withhold func(*nats.Msg) bool) *seen {
	t.Helper()
	s.Desk(withhold)
	return inBy(t, nodeOn(t, s.Link(), pid, byDesk), nil, cfg)
}

// A coordinator keeps nothing about wishes that are gone. In a group of pods, each PID comes only once.
func TestCounterForgetsWishes(t *testing.T) {
	c := counter{wishes: map[string]wish{}, records: map[string]kv.Entry{}}
	for i := range 100 {
		w := wish{Key: groupKey("g", fmt.Sprint("pod-", i)), PID: fmt.Sprint("pod-", i), Inc: 1}
		value := encoded(t, w)
		c.take(kv.Entry{Key: w.Key, Rev: 2, Value: value})
		if len(c.wishes) != 1 {
			t.Fatalf("%d wishes, want that of %s", len(c.wishes), w.PID)
		}
		c.take(kv.Entry{Key: w.Key})
	}
	if len(c.wishes)+len(c.records) > 0 {
		t.Errorf("%d wishes and %d records are left", len(c.wishes), len(c.records))
	}
}

// A coordinator keeps nothing about members that have left the view, and nothing about evictions without a
// record.
func TestCounterForgetsMembers(t *testing.T) {
	here := &roster.Member{PID: "here", Inc: 7}
	gone := identity{"gone", 5, 0}
	c := counter{
		over:    map[identity]bool{identityOf(here): true, {"here", 3, 0}: true, gone: true},
		away:    map[string]time.Time{"here": {}, "gone": {}},
		evicted: map[string]eviction{},
	}
	c.forget(&roster.View{}, &roster.View{Members: []*roster.Member{here}})
	if len(c.over) != 1 || !c.over[identityOf(here)] {
		t.Errorf("the coordinator keeps the ends of %v", c.over)
	}
	if _, ok := c.away["here"]; !ok || len(c.away) != 1 {
		t.Errorf("the coordinator keeps the places of %v", c.away)
	}
	x := eviction{Key: evictionKey("g", "gone"), PID: "gone", Inc: 5}
	value := encoded(t, x)
	c.takeEviction(kv.Entry{Key: x.Key, Rev: 2, Value: value})
	c.takeEviction(kv.Entry{Key: x.Key, Rev: 3, Value: []byte("foreign")})
	if c.evicted["gone"] != x {
		t.Errorf("the coordinator knows the evictions %v", c.evicted)
	}
	c.takeEviction(kv.Entry{Key: x.Key})
	if len(c.evicted) > 0 {
		t.Errorf("the coordinator keeps the evictions %v", c.evicted)
	}
}

// A member whose wish cannot be written, while its lease is renewed, follows the others.
func TestClusterFollowsWhileItsWishIsNotWritten(t *testing.T) {
	for name, mode := range map[string]Mode{"default": Default, "strict": StrictIndex} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var denied atomic.Bool
			cfg := Config{Mode: mode}
			z := in(t, s, "z", cfg) // coordinates
			a := inByDesk(t, s, "a", cfg, func(m *nats.Msg) bool {
				return denied.Load() && strings.HasSuffix(m.Subject, ".g.g.a")
			})
			a.awaitShare(t, time.Minute, 0, 1, 2)
			denied.Store(true)
			if err := a.SetWorkers(within(t, time.Second), 3); err == nil {
				t.Fatal("SetWorkers succeeded without an answer")
			}
			var more []*seen
			for i, pid := range []string{"b", "c", "d"} {
				more = append(more, in(t, s, pid, cfg))
				a.await(t, "the others", func() bool { return a.Share().Total == 3+i })
			}
			denied.Store(false)
			a.await(t, "its wish", func() bool { return a.Share().Workers == 3 && a.Share().Total == 7 })
			for _, m := range append(more, a, z) {
				withdraw(t, m)
			}
		})
	}
}

// A coordinator that cannot find out whether dead members are over goes on with the others.
func TestClusterSweepsBesideTheCensus(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var asked atomic.Int64
		var denied atomic.Bool
		began := time.Now()
		z := inByDesk(t, s, "z", Config{}, func(m *nats.Msg) bool { // coordinates
			if !denied.Load() || !bytes.Contains(m.Data, []byte(".c.p.dead")) {
				return false
			}
			asked.Add(1)
			return true
		})
		var dead []*seen
		for i := range 8 {
			dead = append(dead, in(t, s, fmt.Sprint("dead", i), Config{}))
			dead[i].link.Cut()
		}
		a := in(t, s, "a", Config{})
		a.awaitShare(t, time.Minute, 0, 1, 2)
		time.Sleep(sweep - 5*time.Second - time.Since(began))
		denied.Store(true)
		for i := range 100 {
			n := 2 + i%2
			a.resize(t, n)
			if took := a.awaitShare(t, time.Minute, 0, n, n+1); took > time.Second {
				t.Errorf("a change was seen after %v", took)
			}
		}
		time.Sleep(sweep)
		if n := asked.Load(); n < 8 {
			t.Errorf("%d of 8 dead members were asked for", n)
		}
		denied.Store(false)
		for _, m := range dead {
			m.node.Leave(within(t, time.Millisecond)) // fails
		}
		time.Sleep(2 * ttl)
		withdraw(t, a, z)
	})
}

// Short jobs in a strict group leave few wishes behind, although each of their PIDs comes only once.
func TestWishesOfShortJobs(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		reader := inside.Host(nodeOn(t, s.Link(), "reader")).Session.Bucket()
		for run := range 10 {
			var pods []*seen
			for i := range 3 {
				pods = append(pods, in(t, s, fmt.Sprintf("pod-%d-%d", run, i), Config{Mode: StrictIndex}))
			}
			time.Sleep(30 * time.Second)
			for _, p := range pods {
				withdraw(t, p)
				leaveFabric(t, p.node)
			}
			time.Sleep(5 * time.Minute)
		}
		wishes, err := reader.List(t.Context(), groupKey("g", "*"))
		if err != nil || len(wishes) > 3 {
			t.Errorf("%d wishes are left, %v; want those of the last job at most", len(wishes), err)
		}
	})
}

// The members of a strict group have asked to keep their places while they restart, and have all left. When others take
// up the work an hour later, no place is kept.
func TestPlacesOfALongTimeAgo(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := Config{Mode: StrictIndex, Rejoin: 5 * time.Minute}
		a, b := in(t, s, "a", cfg), in(t, s, "b", cfg)
		a.awaitShare(t, time.Minute, 0, 1, 2)
		withdraw(t, a, b)
		time.Sleep(time.Hour)
		in(t, s, "c", cfg).awaitShare(t, 20*time.Second, 0, 1, 1)
	})
}
