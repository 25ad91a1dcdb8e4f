package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Garbage in a key neither grants nor revokes, and never panics. A view that is not
// the fabric's is an error at Join.
func TestGarbageInTheBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		a, _, b := joinTwo(t, s)
		incs := []uint64{a.Incarnation(), b.Incarnation()}
		garbage := []string{"", "garbage", "{}", "null", "[]", `{"key":"c.p.a"}`, `{"key":"s.a","pid":"a","inc":1,"lease_ms":-5}`, "\x00\xff", `{"key":"s.z","pid":"z","inc":1,"lease_ms":5000}`}
		for _, text := range garbage {
			for _, key := range []string{"s.a", "s.b", "s.z", "s.zz", "c.p.zz", "c.q.a", "x", "g.a", "c.p.z", "v.other"} {
				write(t, nc, key, text)
			}
			time.Sleep(20 * time.Second)
		}
		for i, n := range []*fabric.Node{a, b} {
			if n.Incarnation() != incs[i] || !same(n.View(), []fabric.PID{"a", "b"}) {
				t.Errorf("%s: incarnation %d, was %d; view %v", n.PID(), n.Incarnation(), incs[i], n.View())
			}
		}
		_, err := fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: "z", NATS: s.Link().Options()})
		if !errors.Is(err, fabric.ErrBucket) || !strings.Contains(err.Error(), "c.p.z") {
			t.Errorf("Join over a foreign claim = %v, want ErrBucket that names the key", err)
		}
		write(t, nc, "v.members", "garbage")
		_, err = fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: "y", NATS: s.Link().Options()})
		if !errors.Is(err, fabric.ErrBucket) || !strings.Contains(err.Error(), "v.members") {
			t.Errorf("Join over a foreign view = %v, want ErrBucket that names the key", err)
		}
		if !same(a.View(), []fabric.PID{"a", "b"}) {
			t.Errorf("the view is %v, want the last good one", a.View())
		}
		// A person removes it, and the fabric goes on.
		natstest.Remove(t, nc, "$KV.fab_c_production.v.members")
		join(t, s, "c")
		await(t, a, "a", "b", "c")
	})
}

// Somebody overwrites a PID's own claim with garbage: its holder is over, because
// nothing says any more that it is not, and the view forgets it.
func TestGarbageOverAClaim(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		write(t, s.Connect(), "c.p.b", "garbage")
		<-b.Context().Done()
		if cause := context.Cause(b.Context()); !errors.Is(cause, fabric.ErrBucket) {
			t.Errorf("b ends with %v, want ErrBucket", cause)
		}
		await(t, a, "a")
		if a.Context().Err() != nil || a.Incarnation() == 0 {
			t.Error("a was ended")
		}
	})
}

func TestVanishedBucketIsRebuilt(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, c := join(t, s, "a"), join(t, s, "b"), join(t, s, "c")
		nodes := []*fabric.Node{a, b, c}
		folds := []*changeReplica{follow(a, 0), follow(b, 0), follow(c, 0)}
		for range 5 { // the lost bucket has higher epochs than the next one
			leave(t, join(t, s, "x"))
		}
		for range 3 {
			await(t, a, "a", "b", "c")
			inc := a.Incarnation()
			time.Sleep(time.Minute)
			deleteBucket(t, s)
			time.Sleep(4 * ttl)
			if got := a.Incarnation(); got <= inc {
				t.Errorf("incarnation %d after the bucket was lost, %d before", got, inc)
			}
			for i, n := range nodes {
				if !same(n.View(), []fabric.PID{"a", "b", "c"}) || n.View().Epoch != a.View().Epoch || n.View().Members[0].Incarnation != a.Incarnation() {
					t.Errorf("%s has the view %v, a %v", n.PID(), n.View(), a.View())
				}
				if diff := folds[i].diff(n.View()); diff != "" {
					t.Error(diff)
				}
			}
		}
	})
}

// Every process is killed, and all come back under their PIDs.
func TestEverybodyRestarts(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		for range 3 {
			a, la := joinLink(t, s, "a")
			b, lb := joinLink(t, s, "b")
			c, lc := joinLink(t, s, "c")
			await(t, c, "a", "b", "c")
			time.Sleep(3 * time.Second)
			crash(a, la)
			crash(b, lb)
			crash(c, lc)
			s.Restart()
			synctest.Wait()
		}
		var wg sync.WaitGroup
		began := time.Now()
		nodes := make([]*fabric.Node, 3)
		for i, pid := range []fabric.PID{"a", "b", "c"} {
			wg.Go(func() {
				var err error
				if nodes[i], err = fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: pid, NATS: s.Link().Options()}); err != nil {
					t.Errorf("join: %v", err)
				}
			})
		}
		wg.Wait()
		if t.Failed() {
			return
		}
		if took := time.Since(began); took > 2*ttl+ttl/25+time.Second {
			t.Errorf("all joined again after %v, want 2.02 leases + 1 s", took)
		}
		await(t, nodes[0], "a", "b", "c")
		for _, n := range nodes {
			leave(t, n)
		}
	})
}

// The coordinator crashes with others. In a small fabric everyone left watches it;
// in a large one nine may be all who did, and its silence is noticed first, after two
// beacons of 5 s.
func TestCoordinatorAndOthersCrash(t *testing.T) {
	natstest.Slow(t)
	const usual = 2*ttl + ttl/50 + time.Second
	for _, tt := range []struct {
		size, crash int
		within      time.Duration
	}{
		{6, 5, usual},
		{34, 9, usual + 10*time.Second},
	} {
		natstest.RunBubble(t, fmt.Sprint(tt.crash, " of ", tt.size), func(t *testing.T, s *natstest.Server) {
			nodes, links, all := joinMany(t, s, "", tt.size)
			last := nodes[tt.size-1]
			await(t, last, all...)
			time.Sleep(10 * time.Second)
			began := time.Now()
			for i := range tt.crash {
				crash(nodes[i], links[i])
			}
			await(t, last, all[tt.crash:]...)
			if took := time.Since(began); took > tt.within {
				t.Errorf("the last one knew after %v, want %v", took, tt.within)
			}
		})
	}
}

// collectEvents hands out the events of a node.
func collectEvents(t *testing.T, n *fabric.Node) <-chan fabric.Event {
	out := make(chan fabric.Event, 64)
	next := n.Events(t.Context())
	go func() {
		defer close(out)
		for ev, err := range next {
			if err != nil {
				return
			}
			out <- ev
		}
	}()
	return out
}

// expect waits for an event of a kind.
func expect(t *testing.T, events <-chan fabric.Event, kind fabric.EventKind) fabric.Event {
	t.Helper()
	for timeout := time.After(time.Minute); ; {
		select {
		case ev := <-events:
			if ev.Kind == kind {
				return ev
			}
		case <-timeout:
			t.Fatalf("no event %v", kind)
		}
	}
}

// Somebody changes the bucket's settings while nodes are up: each says which, once,
// and when they are right again. Nothing ends.
func TestChangedBucketSettingsAreReportedOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n := join(t, s, "a")
		inc, events := n.Incarnation(), collectEvents(t, n)
		js := natstest.JetStream(t, s.Connect())
		stream := natstest.Stream(t, js, "KV_fab_c_production")
		right := stream.CachedInfo().Config
		wrong := right
		wrong.AllowDirect = true
		natstest.UpdateStream(t, js, wrong)
		began := time.Now()
		ev := expect(t, events, fabric.Misconfigured)
		e, ok := errors.AsType[*fabric.BucketConfigError](ev.Err)
		if !ok || !errors.Is(ev.Err, fabric.ErrBucketConfig) || e.Field != "allow_direct" || e.Want != false || e.Got != true {
			t.Errorf("the event has %v, want allow_direct", ev.Err)
		}
		if took := time.Since(began); took > 31*time.Second {
			t.Errorf("reported after %v", took)
		}
		time.Sleep(2 * time.Minute)
		if len(events) > 0 {
			t.Errorf("reported again: %v", <-events)
		}
		natstest.UpdateStream(t, js, right)
		expect(t, events, fabric.Mended)
		if n.Incarnation() != inc {
			t.Error("the node lost its lease")
		}
	})
}

// The more nodes there are, the less often each checks the bucket's settings. Together they check as often as one node.
func TestSettingsChecksScaleWithNodes(t *testing.T) {
	natstest.Slow(t)
	for others, want := range map[int]int64{0: 8, 199: 4} { // in four minutes, of 30 s or 40 s at least
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			n, nc := join(t, s, "a"), s.Connect()
			var looks atomic.Int64
			natstest.Subscribe(t, nc, "$JS.API.STREAM.INFO.KV_fab_c_production", func(m *nats.Msg) {
				if len(m.Data) == 0 { // a request with a body lists the keys
					looks.Add(1)
				}
			})
			// A check for a second bucket makes the same request twice: once to reply, and once to compare.
			natstest.Subscribe(t, nc, "fab.c.production.x._.a.bucket", func(*nats.Msg) { looks.Add(-2) })
			for range 10 { // each time for the minute of their lease
				for i := range others {
					writeLargeMember(t, nc, fmt.Sprintf("x%d", i), "")
				}
				time.Sleep(25 * time.Second) // a little more than four minutes in all
				if got := len(n.View().Members); got != others+1 {
					t.Fatalf("%d members, want %d", got, others+1)
				}
			}
			if got := looks.Load(); got != want {
				t.Errorf("one of %d looked %d times in four minutes, want %d", others+1, got, want)
			}
		})
	}
}

// A record that is not the fabric's is reported by the coordinator, and stays.
func TestForeignRecordIsReported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n := join(t, s, "a")
		events := collectEvents(t, n)
		nc := s.Connect()
		for _, key := range []string{"c.p.x", "s.x", "s.y"} {
			write(t, nc, key, `{"key":"other"}`)
			ev := expect(t, events, fabric.Foreign)
			if e, ok := errors.AsType[*fabric.ForeignRecordError](ev.Err); !ok || e.Key != key || !errors.Is(ev.Err, fabric.ErrForeignRecord) {
				t.Errorf("the event has %v, want key %s", ev.Err, key)
			}
		}
		time.Sleep(time.Minute)
		if len(events) > 0 {
			t.Errorf("reported again: %v", <-events)
		}
		kv := natstest.Must(natstest.JetStream(t, nc).KeyValue(t.Context(), "fab_c_production"))(t)
		for _, key := range []string{"c.p.x", "s.x", "s.y"} {
			if e, err := kv.Get(t.Context(), key); err != nil || string(e.Value()) != `{"key":"other"}` {
				t.Errorf("%s holds %v, %v", key, e, err)
			}
		}
	})
}

// The record that opens the bucket is not the fabric's: who joins says so, and does
// not write another.
func TestJoinReportsAForeignOpenRecord(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		write(t, s.Connect(), "b", "garbage")
		_, err := fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: "b", NATS: s.Link().Options()})
		if e, ok := errors.AsType[*fabric.ForeignRecordError](err); !ok || e.Key != "b" || !errors.Is(err, fabric.ErrBucket) {
			t.Errorf("Join = %v, want a *ForeignRecordError for b", err)
		}
		time.Sleep(4 * ttl)
		if a.Context().Err() != nil || a.Incarnation() == 0 {
			t.Error("a node that is up was ended by it")
		}
	})
}
