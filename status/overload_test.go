package status_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// newLeaders returns eight members that each lead an election, and a reader that asks for vitals.
func newLeaders(t *testing.T, s *natstest.Server) (*testFabric, status.Config) {
	c := &testFabric{t: t, s: s, members: map[fabric.PID]*fabric.Node{}}
	for i := range 8 {
		pid := fabric.PID(fmt.Sprint("m", i))
		c.serve(pid, s.Link(), fmt.Sprint("e", i))
		t.Cleanup(func() { c.members[pid].Leave(natstest.Within(t, time.Minute)) })
	}
	return c, status.Config{Conn: s.Connect(natstest.FastOptions()...), Cluster: "shop", Ask: time.Second}
}

func (c *testFabric) countWithoutLease() (n int) {
	for _, node := range c.members {
		if node.LeaseLeft() <= 0 {
			n++
		}
	}
	return n
}

func TestOverloadIsCritical(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, cfg := newLeaders(t, s)
		s.SlowDisk(natstest.BucketWrites, 425*time.Millisecond)

		stalls := 0
		for range 15 {
			time.Sleep(2300 * time.Millisecond)
			natstest.Eventually(t, "most leases to expire", func() bool { return c.countWithoutLease() >= 6 })
			f := c.read(cfg)
			if got := formatProblems(f); !strings.Contains(got, "overloaded") {
				t.Fatalf("the problems are %q, want an overload", got)
			}
			if p := f.Problems[0]; p.Code != status.CodeLeasesExpired || p.Severity != status.Critical {
				t.Fatalf("the first problem is %+v, want a critical %s", p, status.CodeLeasesExpired)
			}
			for _, p := range f.Problems[1:] {
				if p.Fix != "" {
					t.Fatalf("%q has the fix %q, want none beside that of the overload", p.Text, p.Fix)
				}
			}

			hang := func(p status.Problem) bool { return p.Code == status.CodeNATSWritesHang }
			if f.Stalled && slices.ContainsFunc(f.Problems, hang) {
				stalls++
			}
		}
		if stalls == 0 {
			t.Error("an alert on stalled or on nats_writes_hang would never have fired")
		}
	})
}

func TestOutageIsNoOverload(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c, cfg := newLeaders(t, s)
		s.SlowDisk(natstest.BucketWrites, 60*time.Millisecond) // close to the limit
		for _, outage := range []time.Duration{time.Second, 4 * time.Second, 8 * time.Second} {
			s.Stop()
			time.Sleep(outage)
			s.Start()
			natstest.Eventually(t, "the reader to reconnect", cfg.Conn.IsConnected)
			for range 30 {
				if got := formatProblems(c.read(cfg)); strings.Contains(got, "overloaded") {
					t.Fatalf("after a restart of %v, the problems are %q, want no overload", outage, got)
				}
				time.Sleep(100 * time.Millisecond)
			}
			time.Sleep(2 * fabric.DefaultLease)
		}
	})
}
