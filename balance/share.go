package balance

import (
	"fmt"
	"iter"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
)

// A Share is one member's part of the group's work in one view: the indices First to First+Workers-1, out
// of 0 to Total-1. With the layout [Sticky] and in strict modes, the indices need not be contiguous; use
// [Share.Indices] or [Share.Has]. A Share is an immutable value that can be compared with ==.
type Share struct {
	// First is the member's lowest index. It is -1 if the member has no index, for example
	// because it is passive, is not ready, has left, or lost its lease.
	First int
	// Workers is the number of indices that the member has, which may lag behind SetWorkers. It is 0 if and
	// only if First is -1.
	Workers int
	// Total is the number of indices in the group. After the member has left or lost its indices,
	// Total counts the indices of the other members in the last view. So Total can be 0 when First
	// is -1: check First before you compute hash % Total.
	Total int
	// Epoch is the number of the view. It is the same at every member that acts on this view.
	Epoch uint64
	// Stale is true if the member's lease is overdue for renewal, so it may have missed newer views. If the
	// lease expires, the member loses its indices.
	Stale bool

	indices placement.Set // set only if the indices are not contiguous
}

// Indices returns the indices of the share in ascending order; none if First is -1.
func (s Share) Indices() iter.Seq[int] {
	if s.indices != "" {
		return s.indices.All()
	}
	return func(yield func(int) bool) {
		if s.First < 0 {
			return
		}
		for i := range s.Workers {
			if !yield(s.First + i) {
				return
			}
		}
	}
}

// Has reports whether the index i is in the share.
func (s Share) Has(i int) bool {
	if s.indices != "" {
		return s.indices.Has(i)
	}
	return s.First >= 0 && i >= s.First && i-s.First < s.Workers
}

// String formats the share as "0..3 of 12 (epoch 7)", "none of 12 (epoch 7)" or "0-3,7 of 12 (epoch 7)".
func (s Share) String() string {
	switch {
	case s.First < 0 || s.Workers <= 0:
		return fmt.Sprintf("none of %d (epoch %d)", s.Total, s.Epoch)
	case s.indices != "":
		return fmt.Sprintf("%s of %d (epoch %d)", s.indices, s.Total, s.Epoch)
	case s.Workers == 1:
		return fmt.Sprintf("%d of %d (epoch %d)", s.First, s.Total, s.Epoch)
	}
	return fmt.Sprintf("%d..%d of %d (epoch %d)", s.First, s.First+s.Workers-1, s.Total, s.Epoch)
}

// sameWork reports whether s and o are equal apart from Epoch and Stale.
func (s Share) sameWork(o Share) bool {
	return s.First == o.First && s.Workers == o.Workers && s.Total == o.Total && s.indices == o.indices
}

// A Placed is one member of a group, with its indices.
type Placed struct {
	PID     fabric.PID
	First   int // the member's lowest index; -1 if it has none
	Workers int // how many indices it was granted; 0 if it has none
	Self    bool
	// Incarnation is the incarnation of the member's node, or 0 in a static group.
	Incarnation uint64
	Standing    Standing

	indices placement.Set // set only if the indices are not contiguous
}

// Indices returns the member's indices in ascending order.
func (p Placed) Indices() iter.Seq[int] {
	return Share{First: p.First, Workers: p.Workers, indices: p.indices}.Indices()
}

// placedAt returns the placement of a member that has the indices s.
func placedAt(pid string, s placement.Set) Placed {
	sh := shareOf(s)
	return Placed{PID: fabric.PID(pid), First: sh.First, Workers: sh.Workers, indices: sh.indices}
}

// shareOf returns the share with the indices s, without Total and Epoch.
func shareOf(s placement.Set) Share {
	first, count, contiguous := s.Bounds()
	if contiguous {
		return Share{First: first, Workers: count}
	}
	return Share{First: first, Workers: count, indices: s}
}

// indexSet returns the indices of the share as a set.
func (s Share) indexSet() placement.Set {
	switch {
	case s.First < 0 || s.Workers <= 0:
		return ""
	case s.indices != "":
		return s.indices
	}
	return placement.Range(s.First, s.Workers)
}

// shareIn returns the share of the member in placed that is Self. If there is none, the
// share has no index.
func shareIn(placed []Placed, total int, epoch uint64) Share {
	for _, p := range placed {
		if p.Self {
			return Share{First: p.First, Workers: p.Workers, Total: total, Epoch: epoch, indices: p.indices}
		}
	}
	return Share{First: -1, Total: total, Epoch: epoch}
}
