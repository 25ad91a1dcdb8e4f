package roster

import (
	"cmp"
	"iter"
)

// A StepKind says what a [Step] is about.
type StepKind uint8

const (
	Joined   StepKind = iota + 1
	Departed          // Departure says how
	Changed
	Suspected
	Found // the member is no longer suspected
)

// A Step is what happened to one member between two views.
type Step struct {
	Kind      StepKind
	Member    *Member // for Departed: the member as it was
	Departure Departure
}

// Steps yields the steps from one view to another: first the departures, and then the joins, changes and
// suspicions in the order of the PIDs. changed decides whether a difference within one incarnation is a
// step. It is not called if both views share the same *Member.
func Steps(from, to *View, changed func(old, m *Member) bool) iter.Seq[Step] {
	return func(yield func(Step) bool) {
		_, olds, news := ChangedRange(from, to)
		now := make(map[string]uint64, len(news))
		for _, m := range news {
			now[m.PID] = m.Inc
		}
		before := make(map[string]*Member, len(olds))
		for _, m := range olds {
			before[m.PID] = m
			if now[m.PID] != m.Inc && !yield(Step{Departed, m, to.Ended(m.PID, m.Inc)}) {
				return
			}
		}
		for _, m := range news {
			old := cmp.Or(before[m.PID], &zeroMember)
			was, is := from.Suspects[m.PID] == m.Inc, to.Suspects[m.PID] == m.Inc
			if old.Inc != m.Inc {
				was = false
				if !yield(Step{Kind: Joined, Member: m}) {
					return
				}
			} else if changed(old, m) && !yield(Step{Kind: Changed, Member: m}) {
				return
			}

			if is == was {
				continue
			}
			kind := Found
			if is {
				kind = Suspected
			}
			if !yield(Step{Kind: kind, Member: m}) {
				return
			}
		}
	}
}

// ChangedRange returns the members of two views without their common prefix and suffix. first is the length
// of the prefix. This is a fast path: a step usually changes few of many members, and every node processes
// every step.
func ChangedRange(from, to *View) (first int, olds, news []*Member) {
	olds, news = from.Members, to.Members
	none := len(from.Suspects) == 0 && len(to.Suspects) == 0
	same := func(a, b *Member) bool {
		return a == b && (none || (from.Suspects[a.PID] == a.Inc) == (to.Suspects[a.PID] == a.Inc))
	}
	for len(olds) > 0 && len(news) > 0 && same(olds[0], news[0]) {
		olds, news = olds[1:], news[1:]
		first++
	}
	for n, k := len(olds)-1, len(news)-1; n >= 0 && k >= 0 && same(olds[n], news[k]); n, k = n-1, k-1 {
		olds, news = olds[:n], news[:k]
	}
	return first, olds, news
}
