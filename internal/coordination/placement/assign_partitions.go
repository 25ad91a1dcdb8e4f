package placement

import (
	"cmp"
	"slices"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// assignZone divides the partitions 0 to parts-1 among the holders by weight. Each holder's target is its
// exact share, rounded up or down. Among all such assignments, assignZone chooses one that moves the fewest
// partitions.
//
// At most budget partitions move; a negative budget means no limit. A surplus that the budget does not
// cover stays with its holder until the next call. Partitions without an owner are always assigned, and do
// not count as moved.
//
// hs must be sorted by PID. If two holders have the same partition, the first keeps it. If no holder has
// any weight, nobody gets a partition.
func assignZone(hs []Holder, parts, budget int) []Set {
	rest := spansBelow(parts)
	has := make([][]span, len(hs))
	for i, h := range hs {
		has[i] = subtractSpans(rest, subtractSpans(rest, h.Has.spans()))
		rest = subtractSpans(rest, has[i])
	}
	want := quotas(hs, has, parts)
	if want == nil {
		return make([]Set, len(hs))
	}
	// A holder with too many partitions gives up its highest ones, as far as the budget allows.
	for i := range hs {
		over := countSpans(has[i]) - want[i]
		if budget >= 0 {
			over = min(over, budget)
		}
		if over > 0 {
			if budget >= 0 {
				budget -= over
			}
			var gives []span
			has[i], gives = cutSpans(has[i], countSpans(has[i])-over)
			rest = mergeSpans(append(rest, gives...))
		}
	}
	given := make([]Set, len(hs))
	for i := range hs {
		var more []span
		more, rest = cutSpans(rest, want[i]-countSpans(has[i]))
		given[i] = setOfSpans(append(has[i], more...))
	}
	return given
}

// AssignPartitions divides the partitions in each zone separately: see assignZone. members and hs describe
// the same members in the same order.
func AssignPartitions(members []*roster.Member, k Kind, hs []Holder, parts, budget int) []Set {
	zones := map[string][]int{}
	for i, m := range members {
		zones[k.Zone(m)] = append(zones[k.Zone(m)], i)
	}
	given := make([]Set, len(hs))
	for _, list := range zones {
		some := make([]Holder, len(list))
		for j, i := range list {
			some[j] = hs[i]
		}
		for j, s := range assignZone(some, parts, budget) {
			given[list[j]] = s
		}
	}
	return given
}

// quotas returns how many partitions each holder should have: its exact share by weight, rounded down, plus
// one for as many holders as partitions remain. The remaining partitions go first to holders that already
// have an extra one, then to those with the largest remainder, then to the zone that is furthest below its
// share. quotas returns nil if nobody has any weight.
func quotas(hs []Holder, has [][]span, parts int) []int {
	var sum int64
	for _, h := range hs {
		sum += int64(h.Weight)
	}
	if sum == 0 {
		return nil
	}
	want := make([]int, len(hs))
	left := parts
	var up []roundUpCandidate
	zones := map[string]int64{} // each zone's surplus over its exact share, times sum
	for i, h := range hs {
		exact := int64(parts) * int64(h.Weight)
		want[i] = int(exact / sum)
		left -= want[i]
		zones[h.Zone] -= exact % sum
		if r := exact % sum; r > 0 {
			up = append(up, roundUpCandidate{i, h.Zone, r, countSpans(has[i]) > want[i]})
		}
	}
	slices.SortStableFunc(up, roundUpCandidate.compare)
	for len(up) > 0 && left > 0 {
		equal := 1 // among equal candidates, the zones decide
		for equal < len(up) && up[0].compare(up[equal]) == 0 {
			equal++
		}
		queues := map[string][]roundUpCandidate{}
		var names []string
		for _, f := range up[:equal] {
			if queues[f.zone] == nil {
				names = append(names, f.zone)
			}
			queues[f.zone] = append(queues[f.zone], f)
		}
		for range min(equal, left) {
			names = slices.DeleteFunc(names, func(z string) bool { return len(queues[z]) == 0 })
			z := slices.MinFunc(names, func(a, b string) int {
				return cmp.Or(cmp.Compare(zones[a], zones[b]), cmp.Compare(queues[a][0].holder, queues[b][0].holder))
			})
			want[queues[z][0].holder]++
			zones[z] += sum
			queues[z] = queues[z][1:]
			left--
		}
		up = up[equal:]
	}
	return want
}

// A roundUpCandidate is a holder whose exact share is not a whole number.
type roundUpCandidate struct {
	holder    int
	zone      string
	remainder int64
	hasExtra  bool // it already has more than its share rounded down
}

func (c roundUpCandidate) compare(o roundUpCandidate) int {
	if c.hasExtra != o.hasExtra {
		if c.hasExtra {
			return -1
		}
		return 1
	}
	return cmp.Compare(o.remainder, c.remainder)
}
