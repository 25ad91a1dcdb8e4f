package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/internal/names"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// owners returns which holder has each of n units, or -1 if none has it. It fails the test if two have it.
func owners(t *testing.T, given []Set, n int) []int {
	t.Helper()
	list := slices.Repeat([]int{-1}, n)
	for i, g := range given {
		for u := range g.All() {
			switch {
			case u >= n:
				t.Fatalf("holder %d has %d of %d", i, u, n)
			case list[u] >= 0:
				t.Fatalf("%d and %d both have %d", list[u], i, u)
			}
			list[u] = i
		}
	}
	return list
}

func TestAssignSticky(t *testing.T) {
	h := func(pid string, workers int, has Set) Holder { return Holder{PID: pid, Workers: workers, Has: has} }
	for _, tt := range []struct {
		name  string
		hs    []Holder
		want  []Set
		total int
	}{
		{"nobody", nil, []Set{}, 0},
		{"at first in order", []Holder{h("a", 2, ""), h("b", 3, "")}, []Set{"0-1", "2-4"}, 5},
		{"a join moves nothing", []Holder{h("a", 2, "3-4"), h("b", 3, "0-2"), h("c", 2, "")}, []Set{"3-4", "0-2", "5-6"}, 7},
		{"a leave moves what is above the total", []Holder{h("a", 2, "0-1"), h("c", 2, "5-6")}, []Set{"0-1", "2-3"}, 4},
		{"fewer workers", []Holder{h("a", 1, "0-1"), h("b", 2, "2-3")}, []Set{"0", "1-2"}, 3},
		{"no workers", []Holder{h("a", 0, "0-1"), h("b", 2, "2-3")}, []Set{"", "0-1"}, 2},
		{"a view that is not ours", []Holder{h("a", 2, "0-9"), h("b", 2, "0,5"), h("c", 1, "x")}, []Set{"0-1", "2-3", "4"}, 5},
	} {
		got, total := AssignSticky(tt.hs)
		if !slices.Equal(got, tt.want) || total != tt.total {
			t.Errorf("%s: %q of %d, want %q of %d", tt.name, got, total, tt.want, tt.total)
		}
	}
}

// FuzzAssignSticky: the indices tile 0 to total-1, everyone has as many as workers,
// and keeps whatever it had below the total, as far as it has workers for it: no
// assignment moves less.
func FuzzAssignSticky(f *testing.F) {
	f.Add(uint64(1), 40)
	f.Fuzz(func(t *testing.T, seed uint64, steps int) {
		r := rand.New(rand.NewPCG(seed, 0))
		members := map[string]*Holder{}
		for step := range min(max(steps, 0), 60) {
			change(r, members)
			hs := sorted(members)
			given, total := AssignSticky(hs)
			list := owners(t, given, total)
			if slices.Contains(list, -1) {
				t.Fatalf("step %d: %v does not tile %d", step, given, total)
			}
			for i, h := range hs {
				if got := given[i].Count(); got != h.Workers {
					t.Fatalf("step %d: %s has %q, want %d", step, h.PID, given[i], h.Workers)
				}
				below := h.Has.Intersect(setOfSpans(spansBelow(total))).Count()
				if kept := h.Has.Intersect(given[i]).Count(); kept != min(h.Workers, below) {
					t.Fatalf("step %d: %s had %q and keeps %d in %q of %d", step, h.PID, h.Has, kept, given[i], total)
				}
				members[h.PID].Has = given[i]
			}
		}
	})
}

// change lets a random member join, leave, change its workers or weight, or move.
func change(r *rand.Rand, members map[string]*Holder) {
	pid := fmt.Sprint("m", r.IntN(40))
	m, here := members[pid]
	switch {
	case !here:
		members[pid] = &Holder{PID: pid, Workers: r.IntN(6), Weight: r.IntN(9), Zone: fmt.Sprint(r.IntN(3))}
	case r.IntN(3) == 0:
		delete(members, pid)
	case r.IntN(2) == 0:
		m.Workers = r.IntN(6)
		m.Weight = r.IntN(9)
	default:
		m.Zone = fmt.Sprint(r.IntN(3))
	}
}

func sorted(members map[string]*Holder) []Holder {
	var hs []Holder
	for _, m := range members {
		hs = append(hs, *m)
	}
	sortHolders(hs)
	return hs
}

// leastMoved is how many partitions must at least change their holder, found by trying
// all ways to round parts up and down.
func leastMoved(hs []Holder, parts int) int {
	sum := 0
	for _, h := range hs {
		sum += h.Weight
	}
	if sum == 0 {
		return 0
	}
	held := 0
	// most[k] is how many can be kept at most when k of the holders so far get one more.
	most := map[int]int{0: 0}
	low := 0
	for _, h := range hs {
		floor := parts * h.Weight / sum
		low += floor
		has := h.Has.Count()
		held += has
		next := map[int]int{}
		for k, kept := range most {
			next[k] = max(next[k], kept+min(floor, has))
			if parts*h.Weight%sum > 0 {
				next[k+1] = max(next[k+1], kept+min(floor+1, has))
			}
		}
		most = next
	}
	return held - most[parts-low]
}

// TestPartitionsMoveTheLeast takes 10 000 random steps; each moves as little as any
// assignment could that is as even, and nobody has more than its part, rounded up.
func TestPartitionsMoveTheLeast(t *testing.T) {
	t.Parallel()
	const parts = 256
	steps := natstest.Fewer(10_000)
	_, moved := walkParts(t, rand.New(rand.NewPCG(5, 5)), parts, steps)
	t.Logf("%d of %d partitions moved in a step, on average", moved/steps, parts)
}

// walkParts takes random steps, and checks each. It returns the holders in the end, and how many partitions have moved.
func walkParts(t *testing.T, r *rand.Rand, parts, steps int) (last []Holder, moved int) {
	members := map[string]*Holder{}
	for step := range steps {
		change(r, members)
		hs := sorted(members)
		given := assignZone(hs, parts, -1)
		moved += checkParts(t, hs, given, parts)
		if t.Failed() {
			t.Fatalf("step %d", step)
		}
		for i, h := range hs {
			members[h.PID].Has = given[i]
		}
	}
	return sorted(members), moved
}

func checkParts(t *testing.T, hs []Holder, given []Set, parts int) (moved int) {
	list := owners(t, given, parts)
	sum := 0
	for _, h := range hs {
		sum += h.Weight
	}
	if (sum > 0) == slices.Contains(list, -1) && len(hs) > 0 {
		t.Errorf("with weight %d: %v", sum, list)
	}
	for i, h := range hs {
		got := given[i].Count()
		if sum > 0 && got > (parts*h.Weight+sum-1)/sum || sum > 0 && got < parts*h.Weight/sum {
			t.Errorf("%s with weight %d of %d has %d of %d", h.PID, h.Weight, sum, got, parts)
		}
		moved += h.Has.Without(given[i]).Count()
	}
	if least := leastMoved(hs, parts); sum > 0 && moved != least {
		t.Errorf("%d moved, %d would do", moved, least)
	}
	return moved
}

// FuzzAssignParts: as above, for any number of partitions, and whatever a view says
// that the holders have.
func FuzzAssignParts(f *testing.F) {
	f.Add(uint64(1), uint16(64), 30)
	f.Add(uint64(2), uint16(3), 30)
	f.Fuzz(func(t *testing.T, seed uint64, n uint16, steps int) {
		parts := int(n)%512 + 1
		r := rand.New(rand.NewPCG(seed, 1))
		hs, _ := walkParts(t, r, parts, min(steps, 40))
		if len(hs) == 0 {
			return
		}
		for i := range hs { // nonsense
			hs[i].Has = Set(fmt.Sprintf("%d-%d", r.IntN(parts), r.IntN(2*parts)))
		}
		owners(t, assignZone(hs, parts, -1), parts)
	})
}

// With a budget, partitions that nobody has are given out at once, the others at most
// so many at a time, until the parts are even.
func TestPartitionsMoveWithinTheBudget(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	members := map[string]*Holder{}
	const parts, budget = 256, 12
	for range 200 {
		change(r, members)
		for round := 0; ; round++ {
			hs := sorted(members)
			given := assignZone(hs, parts, budget)
			owners(t, given, parts)
			moved, sum := 0, 0
			for i, h := range hs {
				moved += h.Has.Without(given[i]).Count()
				members[h.PID].Has = given[i]
				sum += h.Weight
			}
			if sum > 0 && moved > budget {
				t.Fatalf("%d moved at once, the budget is %d", moved, budget)
			}
			if moved == 0 || sum == 0 {
				if sum > 0 {
					checkParts(t, sorted(members), given, parts)
				}
				break
			}
			if round > parts/budget+1 {
				t.Fatal("it does not come to an end")
			}
		}
	}
}

// Twice as many partitions move nothing: what a key belongs to keeps its holder.
func TestDoublingMovesNothing(t *testing.T) {
	hs := []Holder{{PID: "a", Weight: 1}, {PID: "b", Weight: 2}, {PID: "c", Weight: 5}}
	const parts = 24
	given := assignZone(hs, parts, -1)
	before := owners(t, given, parts)
	for i := range hs {
		hs[i].Has = given[i].Split(parts, 4)
	}
	again := assignZone(hs, 4*parts, -1)
	after := owners(t, again, 4*parts)
	for p, owner := range after {
		if owner != before[p%parts] {
			t.Errorf("partition %d of %d is %d's, %d of %d was %d's", p, 4*parts, owner, p%parts, parts, before[p%parts])
		}
	}
}

// A partition is tied to no zone; between members with the same claim to one more, the
// zone with less goes first.
func TestPartitionsAreEvenBetweenZones(t *testing.T) {
	hs := []Holder{{PID: "a", Weight: 1, Zone: "x"}, {PID: "b", Weight: 1, Zone: "x"}, {PID: "c", Weight: 1, Zone: "y"}, {PID: "d", Weight: 1, Zone: "y"}}
	given := assignZone(hs, 6, -1)
	if x, y := given[0].Count()+given[1].Count(), given[2].Count()+given[3].Count(); x != 3 || y != 3 {
		t.Errorf("zone x has %d, y has %d, want 3 and 3: %q", x, y, given)
	}
}

// sortHolders brings hs into the order in which ties are decided.
func sortHolders(hs []Holder) {
	order := names.Order(func(yield func(string) bool) {
		for _, h := range hs {
			if !yield(h.PID) {
				return
			}
		}
	})
	slices.SortStableFunc(hs, func(a, b Holder) int { return order(a.PID, b.PID) })
}
