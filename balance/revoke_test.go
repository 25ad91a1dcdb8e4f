package balance

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// OnRevoke's context ends when its time is over. Nobody else gets the indices before OnRevoke returns.
func TestClusterRevokeTimeout(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const patience, overtime = 2 * time.Second, 20 * time.Second
		told := make(chan time.Duration, 1)
		b := joinGroup(t, s, "b", Config{Mode: StrictIndex, RevokeTimeout: patience, OnRevoke: func(ctx context.Context, _ []int) {
			if len(told) > 0 { // the last one, of withdraw
				return
			}
			began := time.Now()
			<-ctx.Done()
			if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				t.Errorf("OnRevoke's context ends with %v", ctx.Err())
			}
			told <- time.Since(began)
			time.Sleep(overtime)
		}})
		began := time.Now()
		a := joinGroup(t, s, "a", Config{Mode: StrictIndex}) // 0 is its now
		a.await(t, "0", func() bool { return slices.Equal(indices(a), []int{0}) })
		if took := time.Since(began); took < patience+overtime || took > patience+overtime+time.Second {
			t.Errorf("a has the index after %v, want when OnRevoke has returned: %v", took, patience+overtime)
		}
		select {
		case took := <-told:
			if took != patience {
				t.Errorf("OnRevoke was told that its time is over after %v, want %v", took, patience)
			}
			told <- took
		default:
			t.Error("OnRevoke was not called")
		}
		leaveGroup(t, b, a)
	})
}

// Evidence takes a member that has crashed out of the fabric's view, and in a strict mode
// frees nothing that its lease holds.
func TestClusterStrictIgnoresEvidence(t *testing.T) {
	for _, mode := range []Mode{StrictIndex, StrictEpoch} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a := joinGroup(t, s, "a", Config{Mode: mode, Layout: Sticky, NotReady: true}) // coordinates
			b := joinGroup(t, s, "b", Config{Mode: mode, Layout: Sticky})
			a.getReady(t)
			a.await(t, "1", func() bool { return slices.Equal(indices(a), []int{1}) })
			b.await(t, "0", func() bool { return slices.Equal(indices(b), []int{0}) && b.Share().Total == 2 })
			d := recordChanges(t, a.Group)
			d.expectNext("join a", "join b")
			time.Sleep(10 * time.Second) // the view is quiet
			b.link.Sever()
			time.Sleep(20 * time.Millisecond) // until the server knows
			began := time.Now()
			natstest.Check(t, a.node.Send(within(t, time.Minute), "b", nil))
			for range a.node.Changes(within(t, time.Minute)) {
				if len(a.node.View().Members) == 1 {
					break
				}
			}
			if took := time.Since(began); took > ttl/2 {
				t.Errorf("mode %d: b has been found after %v", mode, took)
			}
			a.await(t, "0", func() bool { return slices.Equal(indices(a), []int{0}) })
			if took := time.Since(began); took < ttl*6/10 || took > ttl+time.Second {
				t.Errorf("mode %d: b's index is another's after %v, want about a lease of %v", mode, took, ttl)
			}
			d.expectNext("suspect b", "update b not ready 0", "fail b by unreachable")
			b.link.Heal()
			b.await(t, "back", func() bool { return b.Share().First >= 0 && b.Share().Total == 2 })
			leaveGroup(t, b, a)
		})
	}
}

// Share and Partitions read the clock. A process that was stopped for longer than its lease has no index and no
// partition, even if nothing has told it so yet.
func TestClusterStrictShareIsEmptyAfterALongPause(t *testing.T) {
	for _, parts := range []int{0, 1} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a := joinGroup(t, s, "a", Config{Mode: StrictIndex, Partitions: parts})
			has := func() bool { return slices.Equal(indices(a), []int{0}) && len(a.Partitions().Mine()) == parts }
			a.await(t, "0", has)
			strict := a.strictReconciler()
			held, hold := strict.writable, strict.hold
			strict.setWritable(held, nil) // as a hold that has run out
			if got := a.Share(); got.First != -1 || got.Total != 1 {
				t.Errorf("the lease has run out, and it has %v", got)
			}
			if p := a.Partitions(); p.Has("key") || p.Count() != parts || p.Owner("key") != "" {
				t.Errorf("the lease has run out, and it has the partitions %v of %d", p.Mine(), p.Count())
			}
			strict.setWritable(held, hold)
			if !has() {
				t.Errorf("it has lost %v, %v", a.Share(), a.Partitions().Mine())
			}
			leaveGroup(t, a)
		})
	}
}

// A strict member has no callback but OnChange, and works on the partitions that it had in the last call. No
// other member gets one of them before OnChange was called again, although the partitions move one by one.
func TestClusterStrictOnChangeAlone(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const parts = 8
		cfg := Config{Group: "g", Mode: StrictIndex, Partitions: parts, MoveBudget: 1}
		var mu sync.Mutex // guards the fields below
		groups, works := map[string]*Group{}, map[string][]int{}
		owners := func() (owned int) {
			mu.Lock()
			defer mu.Unlock()
			by := map[int]string{}
			for pid, mine := range works {
				for _, i := range mine {
					if by[i] != "" {
						t.Fatalf("%s and %s work on partition %d", by[i], pid, i)
					}
					by[i] = pid
				}
			}
			return len(by)
		}
		for _, pid := range []string{"a", "b"} {
			cfg.OnChange = func(Share) {
				mu.Lock()
				defer mu.Unlock()
				if g := groups[pid]; g != nil {
					works[pid] = g.Partitions().Mine()
				}
			}
			g := natstest.Must(Join(within(t, time.Minute), nodeOn(t, s.Link(), pid), cfg))(t)
			mu.Lock()
			groups[pid], works[pid] = g, g.Partitions().Mine()
			mu.Unlock()
			for range 3000 {
				owners()
				time.Sleep(time.Millisecond)
			}
			if got := owners(); got != parts {
				t.Errorf("%d of %d partitions have a worker", got, parts)
			}
		}
		if n := len(works["a"]); n != parts/2 {
			t.Errorf("a works on %d of %d partitions", n, parts)
		}
		for _, g := range groups {
			natstest.Check(t, g.Leave(within(t, time.Minute)))
		}
	})
}

// A message finds no receiver during a short disconnect, which looks like a crash.
func TestWrongEvidenceInterruptsNoStrictCall(t *testing.T) {
	natstest.Medium(t)
	for name, cfg := range map[string]Config{
		"partitions":   {Mode: StrictIndex, Partitions: 4},
		"indices":      {Mode: StrictIndex, Workers: 2},
		"strict epoch": {Mode: StrictEpoch, Workers: 2},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var canceled atomic.Int32
			f := func(ctx context.Context, task *Task) error {
				defer canceled.Add(1)
				return untilCanceled(ctx, task)
			}
			b, a := startRun(t, s, "b", cfg, f), startRun(t, s, "a", cfg, f) // b coordinates
			observer := natstest.Must(Observe(t.Context(), b.node, Config{Group: "g"}))(t)
			time.Sleep(ttl)
			canceled.Store(0)

			a.link.Sever()
			time.Sleep(20 * time.Millisecond) // until the server knows
			natstest.Check(t, b.node.Send(t.Context(), "a", nil))
			natstest.Eventually(t, "the effect of the evidence", func() bool { return observer.Members()[0].Standing == NotReady })
			a.link.Heal()
			time.Sleep(2 * ttl)
			if got, standing := canceled.Load(), observer.Members()[0].Standing; got != 0 || standing != Active {
				t.Errorf("%d calls were canceled and a is %v, want none and active", got, standing)
			}
		})
	}
}
