package placement

// A Holder is the input of an assignment for one member: its request, and what it has now.
type Holder struct {
	PID     string
	Workers int // 0: it gets nothing
	Weight  int // of all its workers together; for partitions
	Zone    string
	Has     Set
}

// AssignSticky gives each holder one index per worker, out of 0 to total-1, and moves as few as possible. A
// holder keeps its indices below the new total, as far as it has workers for them. So a join moves nothing,
// and a departure moves only the freed indices and those at or above the new total.
//
// hs must be sorted by PID. If two holders have the same index, the first keeps it.
func AssignSticky(hs []Holder) (given []Set, total int) {
	counts := make([]int, len(hs))
	for i, h := range hs {
		if h.Workers <= MaxTotal-total {
			counts[i] = h.Workers
			total += h.Workers
		}
	}
	kept, rest := make([][]span, len(hs)), spansBelow(total)
	for i, h := range hs {
		mine := subtractSpans(rest, subtractSpans(rest, h.Has.spans())) // what h has, without what an earlier holder has
		kept[i], _ = cutSpans(mine, counts[i])
		rest = subtractSpans(rest, kept[i])
	}
	given = make([]Set, len(hs))
	for i := range hs {
		var more []span
		more, rest = cutSpans(rest, counts[i]-countSpans(kept[i]))
		given[i] = setOfSpans(append(kept[i], more...))
	}
	return given, total
}
