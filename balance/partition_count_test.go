package balance

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// When a strict group grows, OnRevoke gets every partition under the old count before OnAssign
// gets any under the new one. An absent member does not keep the group from growing.
func TestStrictGroupRevokesAllBeforeItGrows(t *testing.T) {
	for _, mode := range []Mode{StrictIndex, StrictEpoch} {
		natstest.RunBubble(t, fmt.Sprint(mode), func(t *testing.T, s *natstest.Server) {
			var mu sync.Mutex
			assignedUnder := map[int]int{} // by partition: the count at its OnAssign
			start := func(pid string, count int) (m *testMember) {
				cfg := Config{Partitions: count, Mode: mode, NotReady: true, MoveBudget: -1, Rejoin: time.Hour}
				cfg.OnAssign = func(_ context.Context, partitions []int) {
					mu.Lock()
					defer mu.Unlock()
					count := m.Partitions().Count()
					for p, under := range assignedUnder {
						if under != count {
							t.Errorf("%s got %v of %d while %d of %d was held", pid, partitions, count, p, under)
						}
					}
					for _, p := range partitions {
						assignedUnder[p] = count
					}
				}
				cfg.OnRevoke = func(_ context.Context, partitions []int) {
					time.Sleep(200 * time.Millisecond)
					mu.Lock()
					defer mu.Unlock()
					for _, p := range partitions {
						if under, ok := assignedUnder[p]; ok && under != m.Partitions().Count() {
							t.Errorf("%s lost %d of %d, but had got it of %d", pid, p, m.Partitions().Count(), under)
						}
						delete(assignedUnder, p)
					}
				}
				m = joinGroup(t, s, pid, cfg)
				m.getReady(t)
				time.Sleep(2 * time.Second)
				return m
			}

			a := start("a", 6)
			leaveGroup(t, start("away", 6))
			b := start("b", 12)
			for _, m := range []*testMember{a, b} {
				if p := m.Partitions(); p.Count() != 12 || len(p.Mine()) < 4 {
					t.Errorf("%s has %v of %d, want at least 4 of 12", m.node.PID(), p.Mine(), p.Count())
				}
			}
			leaveGroup(t, a)
			leaveGroup(t, b)
		})
	}
}
