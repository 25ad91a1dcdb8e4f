package balance

import (
	"cmp"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/token"
)

// A workerRequest is what one member of a view asks for.
type workerRequest struct {
	pid     string
	workers int // 0 means 1
	passive bool
}

// assignContiguous decides which member gets which indices, by the rule in [placement.NextRange]. It is a pure
// function of the set of wants, in any order, so every member that has the same view
// computes the same placements. The placements are sorted by PID. Each active member's range
// begins where the range before it ended, so that the ranges tile 0 to total-1. A passive
// member is placed at -1 with no workers, and so is a member that would lift the total above
// [MaxTotal]. self is the PID whose placement is marked as the caller's.
func assignContiguous(self string, wants []workerRequest) (placed []Placed, total int) {
	order := token.Order(func(yield func(string) bool) {
		for _, w := range wants {
			if !yield(w.pid) {
				return
			}
		}
	})
	sorted := slices.Clone(wants)
	slices.SortFunc(sorted, func(a, b workerRequest) int {
		// A view names each PID once. If a broken view does not, the second comparison makes all
		// members place it in the same way.
		return cmp.Or(order(a.pid, b.pid), cmp.Compare(a.granted(), b.granted()))
	})
	placed = make([]Placed, len(sorted))
	for i, w := range sorted {
		placed[i] = Placed{PID: fabric.PID(w.pid), Self: w.pid == self}
		placed[i].First, placed[i].Workers = placement.NextRange(w.granted(), &total)
	}
	return placed, total
}

// granted returns how many indices w counts for.
func (w workerRequest) granted() int {
	if w.passive {
		return 0
	}
	return placement.ClampWorkers(w.workers)
}
