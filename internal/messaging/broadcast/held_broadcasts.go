package broadcast

import (
	"cmp"
	"slices"
)

// heldBroadcasts has the publishes of broadcasts that wait for their turn, by rising number.
//
// During a repair it grows in two places: new publishes come last, and copies fill the gap before
// all of those. Each place is the end of a slice of its own, so that an insert moves nothing.
type heldBroadcasts[M any] struct {
	front []Held[M] // each number is below those of back
	back  []Held[M]
}

// first returns the publish with the lowest number, or nil if there is none.
func (h *heldBroadcasts[M]) first() *Held[M] {
	switch {
	case len(h.front) > 0:
		return &h.front[0]
	case len(h.back) > 0:
		return &h.back[0]
	}
	return nil
}

// removeFirst removes and returns the result of first, which must not be nil.
func (h *heldBroadcasts[M]) removeFirst() Held[M] {
	if len(h.front) > 0 {
		return removeAt(&h.front, 0)
	}
	return removeAt(&h.back, 0)
}

func (h *heldBroadcasts[M]) contains(number uint64) bool {
	_, _, found := h.find(number)
	return found
}

// insert adds b, whose number must be new.
func (h *heldBroadcasts[M]) insert(b Held[M]) {
	list, i, _ := h.find(b.Number)
	*list = slices.Insert(*list, i, b)
}

// find returns the slice and the index at which a number is or belongs.
func (h *heldBroadcasts[M]) find(number uint64) (list *[]Held[M], i int, found bool) {
	list = &h.back
	if len(h.back) > 0 && number < h.back[0].Number {
		list = &h.front
	}
	i, found = slices.BinarySearchFunc(*list, number, func(b Held[M], number uint64) int {
		return cmp.Compare(b.Number, number)
	})
	return list, i, found
}

// removeAt removes and returns an element of a list. Removing the first takes constant time.
func removeAt[M any](list *[]Held[M], i int) Held[M] {
	h := (*list)[i]
	if i == 0 && len(*list) > 1 { // Delete would move all others
		(*list)[0] = Held[M]{}
		*list = (*list)[1:]
	} else {
		*list = slices.Delete(*list, i, i+1)
	}
	return h
}
