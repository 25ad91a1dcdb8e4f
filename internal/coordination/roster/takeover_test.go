package roster_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/registry"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// withAbsentPeers makes a node's probes find no responder for the PIDs that gone accepts.
func withAbsentPeers(gone func(pid string) bool) func(*testNode) {
	return func(p *testNode) {
		p.probe = func(_ context.Context, pid string) (bool, error) { return !gone(pid), nil }
	}
}

// trackEachOther makes each node track all of them as members. It also puts each into a balance group, so
// that it probes the coordinator.
func trackEachOther(nodes ...*testNode) (list []*roster.Member) {
	for _, p := range nodes {
		st, _ := p.session.State()
		list = append(list, &roster.Member{PID: p.session.PID(), Inc: st.Hold.Incarnation})
	}
	for _, p := range nodes {
		p.wants.Store(list)
		p.session.RegisterGroup("g", func() registry.GroupStatus { return registry.GroupStatus{} })
	}
	return list
}

// term returns how many coordinators the roster has had.
func (p *testNode) term(t *testing.T) uint64 {
	t.Helper()
	claims, err := p.session.Claims(t.Context(), bucketkey.RosterClaim("x"))
	if err != nil || len(claims) != 1 {
		t.Fatalf("the claim is read as %v, %v", claims, err)
	}
	return claims[0].Term
}

// Two halves of a roster do not see each other, but both reach the bucket. They must not take the claim from each other
// again and again.
func TestWrongEvidenceCountsOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &signalBus{handlers: map[int]func(string, []byte){}}
		var parted atomic.Bool
		left := []string{"a", "b"}
		var nodes []*testNode
		for _, pid := range []string{"a", "c", "b", "d"} {
			nodes = append(nodes, startNode(t, s, h, pid, true, withAbsentPeers(func(other string) bool {
				return parted.Load() && slices.Contains(left, other) != slices.Contains(left, pid)
			})))
			time.Sleep(time.Millisecond)
		}
		list := trackEachOther(nodes...)
		first := nodes[0].awaitMembers(t, 4)
		time.Sleep(5 * time.Second)
		parted.Store(true)
		time.Sleep(30 * time.Second)
		if got := nodes[0].term(t); got != 2 {
			t.Errorf("the roster has had %d coordinators after 30 s, want 2", got)
		}
		if v, _ := nodes[0].View(); v.Token <= first.Token {
			t.Error("the second coordinator has written no view, so the first could still write one")
		}
		if !nodes[0].StandsBy() {
			t.Error("the coordinator that was replaced does not stand by")
		}
		for _, p := range nodes {
			p.wants.Store(list[:3])
		}
		nodes[0].awaitMembers(t, 3)
	})
}

// A newcomer hears nothing of a coordinator that lives, and the server does not know it either. But the coordinator places
// the newcomer, so it stays.
func TestCoordinatorThatPlacesNewcomersStays(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &signalBus{handlers: map[int]func(string, []byte){}}
		gone := withAbsentPeers(func(pid string) bool { return pid == "a" })
		a := startNode(t, s, h, "a", true, gone)
		trackEachOther(a)
		a.awaitMembers(t, 1)
		h.mute(true)
		b := startNode(t, s, h, "b", true, gone)
		trackEachOther(a, b)
		began := time.Now()
		if v := b.awaitMembers(t, 2); v.PID != "a" || time.Since(began) > 200*time.Millisecond || b.term(t) != 1 {
			t.Errorf("%s has placed the newcomer after %v, in term %d", v.PID, time.Since(began), b.term(t))
		}
	})
}

// One question that finds nobody is no evidence: the coordinator may be connecting again.
func TestOneFailedProbeIsNoEvidence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &signalBus{handlers: map[int]func(string, []byte){}}
		a := startNode(t, s, h, "a", true)
		trackEachOther(a)
		a.awaitMembers(t, 1)
		var asked atomic.Int32
		b := startNode(t, s, h, "b", true, withAbsentPeers(func(string) bool { return asked.Add(1)%2 == 1 }))
		time.Sleep(time.Second)
		trackEachOther(a, b)
		time.Sleep(5 * time.Second)
		if got := b.term(t); got != 1 || asked.Load() < 10 {
			t.Errorf("term %d after %d questions, want term 1 after at least 10", got, asked.Load())
		}
	})
}
