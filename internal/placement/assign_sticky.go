package placement

// A Holder is a member and what it has now. The assignments that depend on the previous one
// use it.
type Holder struct {
	PID     string
	Workers int // 0: it gets nothing
	Weight  int // of all its workers together; for partitions
	Zone    string
	Has     Set
}

// AssignSticky gives each holder as many indices as it has workers, out of 0 to total-1,
// where total is the number of all workers. A holder keeps an index that is below the new
// total as long as it has enough workers. So a join moves nothing. When workers go, only the
// indices at or above the new total and those that were given up get another holder. hs must
// be sorted. If two holders have the same index, the first one keeps it.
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
