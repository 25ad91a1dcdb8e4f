package balance

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Each zone divides all partitions among its own members, as a group of only these members would. So a change
// in one zone moves nothing in another.
func FuzzZones(f *testing.F) {
	for i := range 6 {
		f.Add(uint64(i), uint8(30), uint8(7))
	}
	f.Add(uint64(256), uint8(43), uint8(1)) // one on probation is alone in its zone
	f.Fuzz(func(t *testing.T, seed uint64, steps, parts uint8) {
		p := newPlanner(t, seed, placement.Kind{Partitioned: true, PerZone: true})
		units := max(1, int(parts))
		alone := map[string]*roster.View{}
		p.viewPlanner.maxProbation, p.viewPlanner.uptime = DefaultProbation, map[membershipID]time.Duration{}
		p.viewPlanner.failed = func(*roster.Member) (bool, roster.Sign) { return true, 0 }
		for range min(int(steps), 60) {
			p.churn()
			for pid, m := range p.members {
				m.Parts = units
				p.members[pid] = m
				p.viewPlanner.uptime[membershipOf(&m)] += time.Duration(p.r.IntN(1+60*p.r.IntN(2))) * time.Second
			}
			before := p.view
			p.step()
			byZone := map[string][]*roster.Member{}
			for _, m := range p.view.Members {
				byZone[m.Zone] = append(byZone[m.Zone], m)
			}
			for zone, members := range byZone {
				if alone[zone] == nil {
					alone[zone] = &roster.View{}
				}
				next := &roster.View{Epoch: alone[zone].Epoch + 1, Kind: placement.Kind{Partitioned: true}.String(), Units: units}
				for _, m := range members {
					alike := *m
					alike.Assignment, alike.Kind = roster.Assignment{}, next.Kind
					next.Members = append(next.Members, &alike)
				}
				past := *alone[zone]
				past.Members = slices.Clone(past.Members)
				for _, m := range before.Members { // how often one failed elsewhere is known here as well
					if _, ok := past.Find(m.PID); !ok {
						elsewhere := *m
						elsewhere.Passive, elsewhere.Slots = true, ""
						past.Members = append(past.Members, &elsewhere)
					}
				}
				p.viewPlanner.plan(&past, next)
				alone[zone] = next
				sum, able := 0, false
				for i, m := range members {
					if next.Members[i].Slots != m.Slots && units == p.view.Units {
						t.Fatalf("%s has %q in zone %s, and would have %q without the other zones:\n%+v", m.PID, m.Slots, zone, next.Members[i].Slots, p.view)
					}
					sum += placement.Set(m.Slots).Count()
					able = able || !m.Passive && !m.Idle
				}
				if sum != 0 && sum != p.view.Units || able && sum == 0 {
					t.Fatalf("%d partitions of %d in zone %s: %+v", sum, p.view.Units, zone, p.view)
				}
			}
			for zone := range alone {
				if byZone[zone] == nil {
					delete(alone, zone)
				}
			}
		}
	})
}

// A member that has failed again and again is held back only if others in its own zone can do the work.
func TestProbationByZone(t *testing.T) {
	k := placement.Kind{Partitioned: true, PerZone: true}
	line := func(pid, zone string, inc uint64, strikes int) *roster.Member {
		m := &roster.Member{PID: pid, Inc: inc, Workers: 1, Kind: k.String(), Parts: 8, Zone: zone}
		m.Strikes = strikes
		return m
	}
	for held, zone := range map[bool]string{false: "b", true: "a"} {
		before := &roster.View{Epoch: 5, Kind: k.String(), Units: 8, Members: []*roster.Member{line("a", "a", 1, 0)}, Gone: []roster.Departure{{PID: "c", Inc: 2, Failed: true, Strikes: 3}}}
		next := &roster.View{Epoch: 6, Kind: k.String(), Units: 8, Members: []*roster.Member{line("a", "a", 1, 0), line("c", zone, 3, 0)}}
		viewPlanner{maxProbation: DefaultProbation, uptime: map[membershipID]time.Duration{{"a", 1, 0}: time.Hour}}.plan(before, next)
		c, _ := next.Find("c")
		if got := placement.Set(c.Slots).Count(); c.Strikes != 3 || c.Probation != held || got != 8*bit(!held) {
			t.Errorf("in zone %s, beside one in a, c has %d strikes, probation %v and %d partitions", zone, c.Strikes, c.Probation, got)
		}
	}
}

func TestZoneConfig(t *testing.T) {
	for name, cfg := range map[string]Config{
		"no partitions": {PerZone: true, Zone: "a"},
		"no zone":       {PerZone: true, Partitions: 8},
		"not a name":    {PerZone: true, Partitions: 8, Zone: "eu.west"},
		"passive":       {PerZone: true, Partitions: 8, Zone: "eu.west", Passive: true},
	} {
		cfg.Mode = Overlap // so that only the zone can be refused
		if _, err := cfg.withDefaults(); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: %v, want ErrConfig", name, err)
		}
	}
	for name, cfg := range map[string]Config{
		"a name":                  {PerZone: true, Partitions: 8, Zone: "eu-west-1"},
		"passive, without a zone": {PerZone: true, Partitions: 8, Passive: true},
		"spread only":             {Partitions: 8, Zone: "eu.west"},
	} {
		cfg.Mode = Overlap
		if _, err := cfg.withDefaults(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	keys := map[string]string{}
	for _, zone := range []string{"a", "a-1", "1", "1-1"} {
		for _, i := range []int{0, 1, 11, 1111} {
			key := Config{Group: "g", PerZone: true, Zone: zone}.fenceKey(i)
			if other := keys[key]; other != "" || key == (Config{Group: "g"}).fenceKey(i) {
				t.Errorf("zone %s, partition %d has the fence of %q: %s", zone, i, other, key)
			}
			keys[key] = fmt.Sprint(zone, " ", i)
		}
	}
}

// until waits until ok, asked again whatever changes of m's group: partitions come to a
// strict member after their view.
func (m *testMember) until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	ctx := within(t, time.Minute)
	for {
		newer := m.state.Load().newer
		if ok() {
			return
		}
		if err := wait(ctx, newer); err != nil {
			t.Fatalf("%s: %s: %v, it has %v and %v", m.node.PID(), what, err, m.Share(), m.Partitions().Mine())
		}
	}
}

// Every partition has one owner in each of three zones, in a strict mode. A join in one zone moves nothing in
// the others, and neither does the loss of a zone. Each owner has a fence of its own.
func TestClusterZones(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const parts = 12
		zones := map[string]*holdings{} // nobody is assigned what another member of its zone has
		cfg := Config{Partitions: parts, PerZone: true, Mode: StrictIndex, MoveBudget: -1}
		join := func(pid, zone string) *testMember {
			c := cfg
			c.Zone = zone
			if zones[zone] == nil {
				zones[zone] = &holdings{t: t, by: map[int]string{}}
			}
			return joinGroup(t, s, pid, zones[zone].config(c, pid, 50*time.Millisecond))
		}
		members := map[string]*testMember{"a1": join("a1", "a"), "b1": join("b1", "b"), "c1": join("c1", "c"), "a2": join("a2", "a")}
		observer := joinGroup(t, s, "o", Config{Partitions: parts, PerZone: true, Mode: StrictIndex, Passive: true})
		have := func(want map[string]int) {
			t.Helper()
			for pid, n := range want {
				members[pid].until(t, fmt.Sprint(want), func() bool { return len(members[pid].Partitions().Mine()) == n })
			}
			for zone, h := range zones {
				if most, _ := h.counts(); most > parts {
					t.Errorf("%d partitions of %d in zone %s", most, parts, zone)
				}
			}
		}
		have(map[string]int{"a1": 6, "a2": 6, "b1": 12, "c1": 12})
		observer.until(t, "all owners", func() bool {
			all := true
			for i := range parts {
				all = all && len(maps.Collect(observer.Partitions().OwnersOf(i))) == 3
			}
			return all && len(observer.Members()) == 5
		})
		key := "customer 17"
		p := observer.Partitions()
		owners := maps.Collect(p.Owners(key))
		if p.Owner(key) != "" || owners["b"] != "b1" || owners["c"] != "c1" || !strings.HasPrefix(string(owners["a"]), "a") {
			t.Errorf("the owners of %q are %v; one without a zone has %q near it", key, owners, p.Owner(key))
		}
		members["a1"].until(t, "the owners", func() bool { return members["a1"].Partitions().Owner(key) == owners["a"] })
		i := p.Of(key)
		for zone, pid := range owners {
			g := members[string(pid)]
			if !g.Partitions().Has(key) || g.Partitions().Owner(key) != pid {
				t.Errorf("%s in %s: Has = %v, Owner = %s", pid, zone, g.Partitions().Has(key), g.Partitions().Owner(key))
			}
			if err := g.Put(within(t, time.Minute), i, "at-"+zone, []byte(pid)); err != nil {
				t.Errorf("Put of the owner in %s: %v", zone, err)
			}
		}

		// One more in a zone: the other zones are told of nothing but the total.
		before := map[fabric.PID][]int{}
		for _, pid := range []string{"b1", "c1"} {
			before[fabric.PID(pid)] = members[pid].Partitions().Mine()
		}
		members["b2"] = join("b2", "b")
		have(map[string]int{"a1": 6, "a2": 6, "b1": 6, "b2": 6, "c1": 12})
		for _, i := range members["b1"].Partitions().Mine() {
			if !slices.Contains(before["b1"], i) {
				t.Errorf("b1 got %d, which it did not have", i)
			}
		}
		// A zone goes, one of its members with a crash.
		members["a1"].link.Cut()
		leaveGroup(t, members["a2"])
		observer.until(t, "two zones", func() bool {
			return len(maps.Collect(observer.Partitions().Owners(key))) == 2 && len(observer.Members()) == 4
		})
		members["a1"].link.Heal()
		have(map[string]int{"b1": 6, "b2": 6, "c1": 12, "a1": 12}) // and comes back
		delete(members, "a2")
		for _, m := range members {
			leaveGroup(t, m)
		}
		leaveGroup(t, observer)
	})
}
