package consume

import (
	"slices"
	"sort"
)

// maxSeqRanges limits the memory of a seqRanges.
const maxSeqRanges = 4096

// A seqRange is the sequences from first to last, inclusive.
type seqRange struct{ first, last uint64 }

func (r seqRange) contains(seq uint64) bool { return r.first <= seq && seq <= r.last }

// seqRanges is a set of sequences, as ascending ranges that do not touch. It serves as a cache: if it has too many
// ranges, it forgets one.
type seqRanges []seqRange

// search returns the index of the first range that ends at seq or later.
func (s seqRanges) search(seq uint64) int {
	return sort.Search(len(s), func(i int) bool { return s[i].last >= seq })
}

func (s seqRanges) contains(seq uint64) bool {
	i := s.search(seq)
	return i < len(s) && s[i].contains(seq)
}

// add adds the sequences of r, which begins at 1 or later.
func (s *seqRanges) add(r seqRange) {
	list := *s
	if n := len(list); n > 0 && list[n-1].last+1 == r.first { // the usual case: a reader adds one message
		list[n-1].last = r.last
		return
	}
	i := list.search(r.first - 1)
	j := i
	for ; j < len(list) && list[j].first <= r.last+1; j++ {
		r = seqRange{min(r.first, list[j].first), max(r.last, list[j].last)}
	}
	list = slices.Replace(list, i, j, r)
	if len(list) > maxSeqRanges {
		far := 0 // the end of the list that is farther from r
		if i < len(list)/2 {
			far = len(list) - 1
		}
		list = slices.Delete(list, far, far+1)
	}
	*s = list
}
