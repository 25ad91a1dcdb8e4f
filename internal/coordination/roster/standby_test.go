package roster_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startNodes starts n nodes that all know each other.
func startNodes(t *testing.T, s *natstest.Server, h *signalBus, n int, tune ...func(*testNode)) (nodes []*testNode, list []*roster.Member) {
	for i := range n {
		p := startNode(t, s, h, fmt.Sprint("n", i), true, tune...)
		st, _ := p.session.State()
		list = append(list, &roster.Member{PID: fmt.Sprint("n", i), Inc: st.Hold.Incarnation})
		nodes = append(nodes, p)
	}
	for _, p := range nodes {
		p.wants.Store(list)
	}
	return nodes, list
}

// countStandbys returns how many members wait for the claim.
func countStandbys(nodes []*testNode) (n int) {
	for _, p := range nodes {
		if p.StandsBy() {
			n++
		}
	}
	return n
}

// After an outage in which nobody heard a coordinator, members that are not among its standbys stop waiting
// for its claim.
func TestStandbysGoBackAfterAnOutage(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		nodes, _ := startNodes(t, s, h, 40)
		standing := func() int { return countStandbys(nodes) }
		time.Sleep(20 * time.Second)
		before := standing()
		h.mute(true)
		time.Sleep(12 * time.Second)
		during := standing()
		h.mute(false)
		time.Sleep(20 * time.Second)
		if after := standing(); before > 10 || during < 30 || after > 10 {
			t.Errorf("%d wait for the claim, %d while no coordinator is heard, %d afterwards", before, during, after)
		}
	})
}

// If a coordinator with a long lease crashes, one of its standbys replaces it. The other members do not
// begin to watch the claim.
func TestOthersLeaveACrashToTheStandbys(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		nodes, list := startNodes(t, s, h, 44, func(p *testNode) { p.lease = 20 * time.Second })
		time.Sleep(20 * time.Second)
		v := nodes[0].awaitMembers(t, len(list))
		crashed := slices.IndexFunc(list, func(m *roster.Member) bool { return m.PID == v.PID })
		h.mu.Lock()
		h.dead = v.PID
		h.mu.Unlock()
		nodes[crashed].link.Cut()
		nodes = slices.Delete(nodes, crashed, crashed+1)
		for _, p := range nodes {
			p.wants.Store(slices.Delete(slices.Clone(list), crashed, crashed+1))
		}
		most, began := 0, time.Now()
		for time.Since(began) < time.Minute {
			if now, _ := nodes[0].View(); now.Token > v.Token {
				break
			}
			most = max(most, countStandbys(nodes))
			time.Sleep(50 * time.Millisecond)
		}
		if took := time.Since(began); took > 25*time.Second {
			t.Errorf("another coordinates after %v, want a lease", took)
		}
		if most < 8 || most > 10 {
			t.Errorf("up to %d wait for the claim until another coordinates, want the standbys", most)
		}
	})
}

// Nearly all members may write only their own records, and have come first. If the coordinator crashes, one of the
// others replaces it after a lease, as in any other roster.
func TestStandbysAreThoseThatMayCoordinate(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := newSignalBus()
		others := named(strings.Fields(strings.Repeat("m ", 40))...)
		for i, m := range others {
			m.PID, m.OwnOnly = fmt.Sprint("m", i), true
		}
		nodes, list := startNodes(t, s, h, 2)
		for _, p := range nodes {
			p.wants.Store(slices.Concat(others, list))
		}
		v := nodes[1].awaitMembers(t, 42)
		time.Sleep(20 * time.Second)
		crashed := slices.IndexFunc(list, func(m *roster.Member) bool { return m.PID == v.PID })
		h.mu.Lock()
		h.dead = v.PID
		h.mu.Unlock()
		nodes[crashed].link.Cut()
		next, began := nodes[1-crashed], time.Now()
		next.wants.Store(slices.Concat(others, list[1-crashed:2-crashed]))
		next.awaitMembers(t, 41)
		if took := time.Since(began); took > ttl+time.Second {
			t.Errorf("the other one coordinates after %v, want a lease", took)
		}
	})
}

// A coordinator is heard even while its write is not acknowledged.
func TestCoordinatorIsHeardWhileItWrites(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h, d := newSignalBus(), newViewRelay(t, s)
		a, b := startNode(t, s, h, "a", true, viaRelay), startNode(t, s, h, "b", false)
		a.wants.Store(named("a"))
		b.awaitMembers(t, 1)
		heard := make(chan struct{}, 100) // more than are said
		stop := natstest.Must((&busClient{h: h, pid: "c"}).OnSignal("view-x", func(string, []byte) { heard <- struct{}{} }))(t)
		defer stop()
		d.writeless.Store(true)
		a.wants.Store(named("a", "b"))
		time.Sleep(31 * time.Second)
		if n := len(heard); n < 6 {
			t.Errorf("heard %d times in 31 s, want each 5 s", n)
		}
		d.writeless.Store(false)
		b.awaitMembers(t, 2)
	})
}
