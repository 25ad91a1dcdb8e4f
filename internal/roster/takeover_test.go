package roster_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// blind makes a part find nobody under the PIDs for which gone returns true.
func blind(gone func(pid string) bool) func(*part) {
	return func(p *part) {
		p.probe = func(_ context.Context, pid string) (bool, error) { return !gone(pid), nil }
	}
}

// enlist makes each part count all of them, and puts each into a balance group, so that it asks for the coordinator.
func enlist(parts ...*part) (list []*roster.Member) {
	for _, p := range parts {
		st, _ := p.session.State()
		list = append(list, &roster.Member{PID: p.session.PID(), Inc: st.Hold.Incarnation})
	}
	for _, p := range parts {
		p.wants.Store(list)
		p.session.Employ("g", func() lease.Duty { return lease.Duty{} })
	}
	return list
}

// term returns how many coordinators the roster has had.
func (p *part) term(t *testing.T) uint64 {
	t.Helper()
	claims, err := p.session.Claims(t.Context(), lease.KeyRoster("x"))
	if err != nil || len(claims) != 1 {
		t.Fatalf("the claim is read as %v, %v", claims, err)
	}
	return claims[0].Term
}

// Two halves of a roster do not see each other, but both reach the bucket. They must not take the claim from each other
// again and again.
func TestWrongEvidenceCountsOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &hall{ears: map[int]func(string, []byte){}}
		var parted atomic.Bool
		left := []string{"a", "b"}
		var parts []*part
		for _, pid := range []string{"a", "c", "b", "d"} {
			parts = append(parts, take(t, s, h, pid, true, blind(func(other string) bool {
				return parted.Load() && slices.Contains(left, other) != slices.Contains(left, pid)
			})))
			time.Sleep(time.Millisecond)
		}
		list := enlist(parts...)
		first := parts[0].until(t, 4)
		time.Sleep(5 * time.Second)
		parted.Store(true)
		time.Sleep(30 * time.Second)
		if got := parts[0].term(t); got != 2 {
			t.Errorf("the roster has had %d coordinators after 30 s, want 2", got)
		}
		if v, _ := parts[0].View(); v.Token <= first.Token {
			t.Error("the second coordinator has written no view, so the first could still write one")
		}
		if !parts[0].StandsBy() {
			t.Error("the coordinator that was replaced does not stand by")
		}
		for _, p := range parts {
			p.wants.Store(list[:3])
		}
		parts[0].until(t, 3)
	})
}

// A newcomer hears nothing of a coordinator that lives, and the server does not know it either. But the coordinator places
// the newcomer, so it stays.
func TestCoordinatorThatPlacesNewcomersStays(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &hall{ears: map[int]func(string, []byte){}}
		gone := blind(func(pid string) bool { return pid == "a" })
		a := take(t, s, h, "a", true, gone)
		enlist(a)
		a.until(t, 1)
		h.hush(true)
		b := take(t, s, h, "b", true, gone)
		enlist(a, b)
		began := time.Now()
		if v := b.until(t, 2); v.PID != "a" || time.Since(began) > 200*time.Millisecond || b.term(t) != 1 {
			t.Errorf("%s has placed the newcomer after %v, in term %d", v.PID, time.Since(began), b.term(t))
		}
	})
}

// One question that finds nobody is no evidence: the coordinator may be connecting again.
func TestOneQuestionIsNoEvidence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h := &hall{ears: map[int]func(string, []byte){}}
		a := take(t, s, h, "a", true)
		enlist(a)
		a.until(t, 1)
		var asked atomic.Int32
		b := take(t, s, h, "b", true, blind(func(string) bool { return asked.Add(1)%2 == 1 }))
		time.Sleep(time.Second)
		enlist(a, b)
		time.Sleep(5 * time.Second)
		if got := b.term(t); got != 1 || asked.Load() < 10 {
			t.Errorf("term %d after %d questions, want term 1 after at least 10", got, asked.Load())
		}
	})
}
