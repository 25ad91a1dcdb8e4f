package balance

import (
	"cmp"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/placement"
)

// A workerRequest is the number of indices that one member requests.
type workerRequest struct {
	pid     string
	workers int // 0 means 1
	passive bool
}

// assignContiguous gives each member a range of indices, in the order of the PIDs, so that the ranges cover
// 0 to total-1. The result does not depend on the order of wants, so all members compute the same
// placements from the same view.
//
// A passive member gets First -1 and no workers. So does a member that would raise the total above
// [MaxTotal]. The placement of the PID self is marked as the caller's.
func assignContiguous(self string, wants []workerRequest) (placed []Placed, total int) {
	order := names.Order(func(yield func(string) bool) {
		for _, w := range wants {
			if !yield(w.pid) {
				return
			}
		}
	})
	sorted := slices.Clone(wants)
	slices.SortFunc(sorted, func(a, b workerRequest) int {
		// A valid view lists each PID once. For an invalid one, the second comparison still makes all
		// members agree.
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
