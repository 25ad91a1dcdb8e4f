package balance

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/placement"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// A planner computes one view after another, while members join, leave, change their requests, acknowledge
// revocations and crash.
type planner struct {
	t           *testing.T
	r           *rand.Rand
	k           placement.Kind
	view        *roster.View
	members     map[string]roster.Member
	viewPlanner viewPlanner
	inc         uint64
}

func newPlanner(t *testing.T, seed uint64, k placement.Kind) *planner {
	return &planner{
		t: t, r: rand.New(rand.NewPCG(seed, 3)), k: k, view: &roster.View{}, members: map[string]roster.Member{},
		viewPlanner: viewPlanner{acked: map[membershipID]uint64{}, ended: map[membershipID]bool{}},
	}
}

// churn changes one thing.
func (p *planner) churn() {
	pid := fmt.Sprint("m", p.r.IntN(6))
	m, ok := p.members[pid]
	switch {
	case !ok:
		p.inc++
		p.members[pid] = roster.Member{
			PID: pid, Inc: p.inc,
			Passive: p.r.IntN(6) == 0, Workers: 1 + p.r.IntN(3), Membership: p.r.Uint64(), Kind: p.k.String(), Parts: 16 << p.r.IntN(2) * bit(p.k.Partitioned), Zone: fmt.Sprint("z", p.r.IntN(3)),
		}
		if m = p.members[pid]; m.Passive { // it does not matter what it thinks
			m.Kind, m.Parts = placement.Kinds[p.r.IntN(len(placement.Kinds))].String(), 48
			p.members[pid] = m
		}
		return
	case p.r.IntN(3) == 0:
		delete(p.members, pid)
		return
	case p.r.IntN(5) == 0: // restarted at once, elsewhere
		p.inc++
		m.Inc, m.Membership, m.Zone = p.inc, p.r.Uint64(), fmt.Sprint("z", p.r.IntN(3))
	case p.r.IntN(5) == 0: // left the group and joined it again at once
		m.Membership = p.r.Uint64()
		m.Idle = p.r.IntN(2) == 0
	case p.r.IntN(8) == 0: // a record that is not ours
		m.Zone = "elsewhere"
	case p.r.IntN(2) == 0:
		m.Workers = 1 + p.r.IntN(4)
	default:
		m.Idle = !m.Idle
	}
	p.members[pid] = m
}

func bit(v bool) int {
	if v {
		return 1
	}
	return 0
}

// learn lets the coordinator learn of some of the memberships that are over, and some
// members give up what was taken from them; all of them if all is set.
func (p *planner) learn(all bool) {
	for _, m := range p.view.Members {
		id := membershipOf(m)
		if now, ok := p.members[m.PID]; (!ok || membershipOf(&now) != id) && (all || p.r.IntN(3) == 0) {
			p.viewPlanner.ended[id] = true
		}
		if all || p.r.IntN(2) == 0 {
			p.viewPlanner.acked[id] = p.view.Epoch
		}
	}
}

// step plans the next view, checks it, and reports whether it changes anything.
func (p *planner) step() (changed bool) {
	p.t.Helper()
	next := &roster.View{Epoch: p.view.Epoch + 1, Kind: p.view.Kind, Units: p.view.Units}
	for _, m := range p.members {
		next.Members = append(next.Members, &m)
	}
	p.r.Shuffle(len(next.Members), func(i, j int) {
		next.Members[i], next.Members[j] = next.Members[j], next.Members[i]
	})
	p.viewPlanner.plan(p.view, next)
	slices.SortFunc(next.Members, func(a, b *roster.Member) int { return strings.Compare(a.PID, b.PID) }) // as the roster does
	p.check(next)
	changed = next.Units != p.view.Units || next.Kind != p.view.Kind || !slices.EqualFunc(p.view.Members, next.Members, func(a, b *roster.Member) bool {
		return membershipOf(a) == membershipOf(b) && a.Request == b.Request && a.Assignment == b.Assignment
	})
	if changed {
		p.view = next
	}
	return changed
}

// check checks that no index has two members, that no member gets an index which another may still
// hold, and that a member which may not work gets nothing.
func (p *planner) check(next *roster.View) {
	p.t.Helper()
	type place struct { // what nobody shares
		zone string
		i    int
	}
	holder := map[place]membershipID{}
	for _, m := range next.Members {
		if !m.Passive && m.Kind == p.k.String() && next.Kind != m.Kind {
			p.t.Fatalf("the kind is %q, of %+v", next.Kind, next)
		}
	}
	for _, m := range next.Members {
		for i := range placement.Set(m.Slots).Union(placement.Set(m.Revoking)).All() {
			at := place{p.k.Zone(m), i}
			if other, ok := holder[at]; ok {
				p.t.Fatalf("%d is %v's and %v's in %+v", i, other, membershipOf(m), next)
			}
			holder[at] = membershipOf(m)
		}
		if placement.Set(m.Slots).Intersect(placement.Set(m.Revoking)) != "" || m.RevokedAt > next.Epoch {
			p.t.Fatalf("%+v has what it is giving up", m)
		}
		old, _ := p.view.Find(m.PID)
		hadWork := membershipOf(old) == membershipOf(m) && old.Slots+old.Revoking != ""
		if !placement.Eligible(m) && !hadWork && m.Slots+m.Revoking != "" {
			p.t.Fatalf("%+v may not work, and got something after %+v", m, old)
		}
	}
	if !p.k.Strict() {
		return
	}
	for _, m := range p.view.Members {
		id := membershipOf(m)
		free := p.viewPlanner.ended[id]
		for i := range placement.Set(m.Slots).Union(placement.Set(m.Revoking)).All() {
			given := placement.Set(m.Revoking).Has(i) && p.viewPlanner.acked[id] >= m.RevokedAt
			if now := holder[place{p.k.Zone(m), i}]; now != id && !free && !given {
				p.t.Fatalf("%d was %v's, who may have it still, and is %v's:\n%+v\n%+v", i, id, now, p.view, next)
			}
		}
	}
}

// FuzzPlan: nothing is given to two members, or taken from a member that may still hold it. The order in
// which the coordinator learns of events does not matter. When nothing happens any more, all members have
// what they asked for.
func FuzzPlan(f *testing.F) {
	for i := range placement.Kinds {
		for seed := range uint64(4) {
			f.Add(uint64(i)+seed, uint8(i), 60)
		}
	}
	f.Add(uint64(103), uint8('9'), 60) // in the end all are passive
	f.Fuzz(func(t *testing.T, seed uint64, which uint8, steps int) {
		k := placement.Kinds[int(which)%len(placement.Kinds)]
		p := newPlanner(t, seed, k)
		if seed%2 == 1 { // with a budget, a member keeps for a while what it should not have
			p.viewPlanner.moveBudget = func(parts int) int { return parts / 4 }
		}
		for range min(max(steps, 0), 80) {
			p.churn()
			p.learn(false)
			p.step()
		}
		rounds := 0
		for p.step() || rounds < 3 {
			p.learn(true)
			if rounds++; rounds > 20 {
				t.Fatalf("it does not come to rest: %+v", p.view)
			}
		}
		want, placed, zones := 0, map[string]int{}, map[string]int{}
		for _, m := range p.members {
			if !m.Idle && !m.Passive {
				want += m.Workers
			}
		}
		for _, m := range p.view.Members {
			if m.Revoking != "" || len(p.view.Members) != len(p.members) {
				t.Fatalf("at rest, and still: %+v", p.view)
			}
			placed[m.PID] = placement.Set(m.Slots).Count()
			if m.Refused {
				t.Fatalf("%s is refused: %+v", m.PID, p.view)
			}
			if !m.Idle && !m.Passive {
				zones[k.Zone(m)] += placement.Set(m.Slots).Count()
			}
		}
		for zone, n := range zones {
			if k.Partitioned && n != p.view.Units {
				t.Errorf("in zone %q there are %d partitions of %d", zone, n, p.view.Units)
			}
		}
		for pid, m := range p.members {
			if n := placed[pid]; (k.ListsIndices() && n != m.Workers*bit(!m.Idle && !m.Passive)) || k.Partitioned && m.Idle && n > 0 {
				t.Errorf("%s asked for %d (idle: %v) and has %d", pid, m.Workers, m.Idle, n)
			}
		}
		if k.ListsIndices() && p.view.Kind == k.String() && p.view.Units != want {
			t.Errorf("the total is %d, want %d", p.view.Units, want)
		}
	})
}

// The plan does not depend on the order in which members are counted.
func TestPlanOrder(t *testing.T) {
	for _, k := range placement.Kinds {
		a, b := newPlanner(t, 1, k), newPlanner(t, 1, k)
		for range 30 {
			a.churn()
			b.members, b.viewPlanner = a.members, a.viewPlanner
			a.step()
			b.r.Uint64()
			b.step()
			if !slices.EqualFunc(a.view.Members, b.view.Members, func(x, y *roster.Member) bool { return x.PID == y.PID && x.Assignment == y.Assignment }) {
				t.Fatalf("kind %q: %+v and %+v", k, a.view, b.view)
			}
			a.learn(false)
		}
	}
}

// A number of partitions that no group can have is ignored, whether a member asks for it or a view has it.
func TestPlanUnits(t *testing.T) {
	for _, k := range []placement.Kind{{Partitioned: true}, {Partitioned: true, Mode: placement.StrictIndex}, {Partitioned: true, PerZone: true}} {
		for _, wrong := range []int{MaxPartitions + 1, math.MaxInt, 0, -8} {
			line := func(pid string, inc uint64, parts int) *roster.Member {
				return &roster.Member{PID: pid, Inc: inc, Workers: 1, Kind: k.String(), Parts: parts}
			}
			for _, before := range []*roster.View{
				{}, {Epoch: 1, Kind: k.String(), Units: wrong, Members: []*roster.Member{line("a", 1, wrong)}},
			} {
				next := &roster.View{Epoch: before.Epoch + 1, Kind: before.Kind, Units: before.Units, Members: []*roster.Member{line("a", 1, wrong), line("b", 2, 8)}}
				viewPlanner{}.plan(before, next)
				var all placement.Set
				for _, m := range next.Members {
					all = all.Union(placement.Set(m.Slots))
				}
				if next.Units != 8 || all != "0-7" {
					t.Errorf("kind %q, %d after %d: %d partitions, %q of them given", k, wrong, before.Units, next.Units, all)
				}
			}
		}
	}
}

// With a fixed number of partitions, a member that asks for more is refused, and the group keeps its number.
func TestPlanFixedPartitions(t *testing.T) {
	k := placement.Kind{Partitioned: true, Mode: placement.StrictIndex}.String()
	next := &roster.View{Epoch: 1, Members: []*roster.Member{
		{PID: "a", Inc: 1, Workers: 1, Kind: k, Parts: 32},
		{PID: "b", Inc: 2, Workers: 1, Kind: k, Parts: 8},
	}}
	viewPlanner{coordinator: coordinatorSettings{kind: k, partitions: 8, fixed: true}}.plan(&roster.View{}, next)
	if a, b := next.Members[0], next.Members[1]; next.Units != 8 || !a.Refused || b.Slots != "0-7" {
		t.Errorf("the group has %d partitions, and the members %+v and %+v", next.Units, a, b)
	}
}

// Another coordinator has given a group with fixed partitions more of them. The group returns to its number as soon as the
// former holder has ended, and gives out nothing until then.
func TestPlanRestoresFixedPartitions(t *testing.T) {
	k := placement.Kind{Partitioned: true, Mode: placement.StrictIndex}.String()
	former := &roster.Member{PID: "a", Inc: 1, Workers: 1, Kind: k, Parts: 32}
	former.Slots = "0-15"
	before := &roster.View{Epoch: 1, Kind: k, Units: 32, Members: []*roster.Member{former}}
	for ended, want := range map[bool]string{false: "", true: "0-7"} {
		b := &roster.Member{PID: "b", Inc: 2, Workers: 1, Kind: k, Parts: 8}
		next := &roster.View{Epoch: 2, Members: []*roster.Member{b}}
		viewPlanner{coordinator: coordinatorSettings{kind: k, partitions: 8, fixed: true}, ended: map[membershipID]bool{membershipOf(former): ended}}.plan(before, next)
		if b.Slots != want || ended && next.Units != 8 {
			t.Errorf("former holder ended: %v: b has %q of %d partitions, want %q", ended, b.Slots, next.Units, want)
		}
	}
}

// If a member leaves, only its own indices or partitions move, in all modes. This also holds where all
// members pause meanwhile.
func TestPlanKeepsPlaces(t *testing.T) {
	for _, k := range placement.Kinds {
		if !k.Sticky && !k.Partitioned {
			continue
		}
		t.Run(k.String(), func(t *testing.T) {
			p := newPlanner(t, 1, k)
			rest := func() {
				for range 6 {
					p.learn(true)
					p.step()
				}
			}
			for i := range 5 {
				p.inc++
				pid := fmt.Sprint("m", i)
				p.members[pid] = roster.Member{PID: pid, Inc: p.inc, Workers: 2, Membership: p.inc, Kind: k.String(), Parts: 60 * bit(k.Partitioned)}
				rest()
			}
			had := map[string]placement.Set{}
			for _, m := range p.view.Members {
				had[m.PID] = placement.Set(m.Slots)
			}
			const leaver = "m1"
			delete(p.members, leaver)
			p.step()
			for len(p.view.Members) > len(p.members) || p.view.Members[0].Slots == "" { // one after the other gives up
				for _, m := range p.view.Members {
					if id := membershipOf(m); p.viewPlanner.acked[id] < p.view.Epoch {
						p.viewPlanner.acked[id] = p.view.Epoch
						break
					}
				}
				p.step()
				p.viewPlanner.ended[membershipID{leaver, 2, 2}] = true
			}
			rest()
			for _, m := range p.view.Members {
				// If the group has indices, those at or above the new total move as well.
				stay := had[m.PID]
				if k.Sticky {
					stay = stay.Intersect(placement.Range(0, p.view.Units))
				}
				if gone := stay.Without(placement.Set(m.Slots)); gone != "" {
					t.Errorf("%s had %q and has %q", m.PID, had[m.PID], m.Slots)
				}
			}
		})
	}
}

// If a change stops all members, all partitions that have to move do so in that change.
func TestPlanPausesOnce(t *testing.T) {
	p := newPlanner(t, 1, placement.Kind{Partitioned: true, Mode: placement.StrictEpoch})
	p.viewPlanner.moveBudget = func(int) int { return 1 }
	for i := range 2 {
		p.inc++
		pid := fmt.Sprint("m", i)
		p.members[pid] = roster.Member{PID: pid, Inc: p.inc, Workers: 1, Membership: p.inc, Kind: p.k.String(), Parts: 60}
		for range 2 { // all give up, and all go on
			p.step()
			p.learn(true)
		}
	}
	for _, m := range p.view.Members {
		if n := placement.Set(m.Slots).Count(); n != 30 {
			t.Errorf("%s has %d of 60 after one pause, want 30", m.PID, n)
		}
	}
}
