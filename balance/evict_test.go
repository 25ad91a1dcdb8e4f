package balance

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// incarnation returns the incarnation of a PID, according to m.
func incarnation(m *testMember, pid string) uint64 {
	for _, p := range m.Members() {
		if string(p.PID) == pid {
			return p.Incarnation
		}
	}
	return 0
}

// The place that Rejoin keeps for an evicted member is empty, whether the member ended before or after its
// eviction. The place stays empty until another process comes.
func TestClusterEvictAndRejoin(t *testing.T) {
	natstest.Long(t)
	for _, cfg := range []Config{
		{Workers: 2}, {Workers: 2, Layout: Sticky}, {Workers: 2, Mode: StrictIndex}, {Workers: 2, Partitions: 40, MoveBudget: -1},
	} {
		for _, dead := range []bool{false, true} {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				cfg := cfg
				cfg.Rejoin = time.Minute
				a, b, person := joinGroup(t, s, "a", cfg), joinGroup(t, s, "b", cfg), nodeOn(t, s.Link(), "person", passive)
				b.await(t, "a share", func() bool { return b.Share().Total == 4 && b.Share().First >= 0 })
				crash := func() {
					t.Helper()
					a.link.Cut()
					b.await(t, "the reservation for a", func() bool { return b.standing("a") == "away" })
				}
				if dead {
					crash()
				}
				left := -1
				if err := Evict(within(t, 20*time.Second), person, "g", "a", func(n int) { left = n }); err != nil || left != 0 {
					t.Errorf("kind %q, dead %v: Evict = %v with %d left", cfg.kind(), dead, err, left)
				}
				if !dead {
					crash()
				}
				time.Sleep(5 * time.Second)
				if got := b.Share(); got.Total != 2 || got.Workers != 2 || len(b.Partitions().Mine()) != cfg.Partitions {
					t.Errorf("kind %q, dead %v: b has %v and %d partitions", cfg.kind(), dead, got, len(b.Partitions().Mine()))
				}
				inc := incarnation(b, "a")
				a.link.Heal() // the same process comes back
				b.await(t, "the next incarnation", func() bool { return incarnation(b, "a") > inc })
				time.Sleep(2 * time.Second)
				if got := b.standing("a"); got != "evicted" || b.Share().Total != 2 {
					t.Errorf("kind %q, dead %v: after it has rejoined a is %q, and b has %v", cfg.kind(), dead, got, b.Share())
				}
				leaveFabric(t, a.node)
				time.Sleep(time.Second)
				a = joinGroup(t, s, "a", cfg) // another one
				a.await(t, "its place", func() bool { return a.Share().Workers == 2 && a.Share().Total == 4 })
				leaveGroup(t, a, b)
			})
		}
	}
}

// A member that loses its lease and rejoins is still evicted. This also holds if the coordinator has never
// seen that member before.
func TestClusterEvictAndLoseTheLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		first, a, b, person := joinGroup(t, s, "f", Config{}), joinGroup(t, s, "a", Config{}), joinGroup(t, s, "b", Config{}), nodeOn(t, s.Link(), "person", passive)
		b.await(t, "a share", func() bool { return b.Share().Total == 3 })
		natstest.Check(t, Evict(within(t, time.Minute), person, "g", "a", nil))
		a.link.Cut()
		b.await(t, "its end", func() bool { return b.standing("a") == "no member" })
		leaveGroup(t, first)
		b.await(t, "all of it", func() bool { return b.Share().Total == 1 })
		a.link.Heal()
		b.await(t, "the next incarnation", func() bool { return incarnation(b, "a") != 0 })
		time.Sleep(2 * time.Second)
		if got := b.standing("a"); got != "evicted" || b.Share().Total != 1 || a.Share().First != -1 {
			t.Errorf("after it has rejoined a is %q with %v, and b has %v", got, a.Share(), b.Share())
		}
		natstest.Check(t, Restore(within(t, time.Minute), person, "g", "a"))
		a.awaitShare(t, time.Minute, 0, 1, 2)
		leaveGroup(t, a, b)
	})
}

// An eviction lasts longer than its record, even with a coordinator that has never read the record. Only the
// newest eviction counts.
func TestEvictionOutlastsItsRecord(t *testing.T) {
	node := time.Now()
	for name, tt := range map[string]struct {
		records []eviction
		old     roster.Member
		want    bool
	}{
		"no record":                    {nil, roster.Member{PID: "a", Inc: 7, Evicted: true}, true},
		"no record, nor evicted":       {nil, roster.Member{PID: "a", Inc: 7}, false},
		"no record, another life":      {nil, roster.Member{PID: "a", Inc: 6, Evicted: true}, false},
		"evicted":                      {[]eviction{{PID: "a", Inc: 7}}, roster.Member{PID: "a", Inc: 7}, true},
		"restored":                     {[]eviction{{PID: "a"}}, roster.Member{PID: "a", Inc: 7, Evicted: true}, false},
		"evicted, and has rejoined":    {[]eviction{{PID: "a", Inc: 6, Node: node}}, roster.Member{PID: "a", Inc: 6}, true},
		"evicted, and restarted":       {[]eviction{{PID: "a", Inc: 6, Node: node.Add(1)}}, roster.Member{PID: "a", Inc: 6, Evicted: true}, false},
		"no record, and has rejoined":  {nil, roster.Member{PID: "a", Inc: 6, Since: node, Evicted: true}, true},
		"another evicted":              {[]eviction{{PID: "b", Inc: 7}}, roster.Member{PID: "a", Inc: 7}, false},
		"restored, and it was another": {[]eviction{{PID: "b"}}, roster.Member{PID: "a", Inc: 7, Evicted: true}, true},
	} {
		view := &roster.View{Key: "v", Epoch: 3, Members: []*roster.Member{&tt.old}}
		c := memberTracker{
			m: &member{}, reservedUntil: map[string]time.Time{}, evictions: map[string]eviction{},
			records: map[string]memberrecord.Record{"w": {Key: "w", PID: "a", Inc: 7, Since: node}},
		}
		for _, x := range tt.records {
			c.evictions[x.PID] = x
		}
		_, count := c.currentMembers(t.Context(), &roster.View{Members: []*roster.Member{{PID: "a", Inc: 7}}}, view, time.Now())
		if len(count.Members) != 1 || count.Members[0].Evicted != tt.want {
			t.Errorf("%s: %v, want Evicted %v", name, count.Members, tt.want)
		}
	}
}

// The member crashes before it has released anything, and the next view has its successor. The
// eviction does not apply to that process, so there is nothing left to wait for.
func TestEvictReturnsWhenTheProcessRestarts(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := Config{Mode: StrictIndex, Partitions: 2, Settle: MaxSettle}
		joinGroup(t, s, "a", cfg)
		b, operator := joinGroup(t, s, "b", cfg), nodeOn(t, s.Link(), "operator", passive)
		time.Sleep(5 * time.Second)

		b.link.Cut()
		evicted := natstest.Go(func() error { return Evict(within(t, 4*ttl), operator, "g", "b", nil) })
		joinGroup(t, s, "b", cfg)
		natstest.Check(t, natstest.AwaitWithin(t, time.Minute, "Evict", evicted))
	})
}
