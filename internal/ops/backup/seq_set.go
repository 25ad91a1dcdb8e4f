package backup

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
)

// A seqSet is a set of sequences, as ascending ranges that do not overlap.
type seqSet []seqRange

// A seqRange has the sequences from first to last.
type seqRange struct{ first, last uint64 }

// add adds a range that follows all others.
func (set *seqSet) add(r seqRange) {
	if n := len(*set); n > 0 && (*set)[n-1].last+1 == r.first {
		(*set)[n-1].last = r.last
		return
	}
	*set = append(*set, r)
}

// overlaps reports whether the set has a sequence of r.
func (set seqSet) overlaps(r seqRange) bool {
	i, _ := slices.BinarySearchFunc(set, r.first, func(own seqRange, seq uint64) int { return cmp.Compare(own.last, seq) })
	return i < len(set) && set[i].first <= r.last
}

// encode returns two varints for each range: its distance from the range before, and last - first.
// A list in JSON could exceed the number of values that a manifest may have.
func (set seqSet) encode() (data []byte) {
	var end uint64
	for _, r := range set {
		data = binary.AppendUvarint(data, r.first-end)
		data = binary.AppendUvarint(data, r.last-r.first)
		end = r.last
	}
	return data
}

// maxRemovedRanges limits the memory that a decoded set takes to 256 MiB.
const maxRemovedRanges = 1 << 24

// decodeSeqSet is the inverse of encode.
func decodeSeqSet(data []byte) (set seqSet, err error) {
	errInvalid := errors.New("its list of removed messages is invalid")
	for end := uint64(0); len(data) > 0; {
		distance, n := binary.Uvarint(data)
		if n <= 0 || distance == 0 || distance > math.MaxInt64-end || len(set) == maxRemovedRanges {
			return nil, errInvalid
		}
		first := end + distance
		length, m := binary.Uvarint(data[n:])
		if m <= 0 || length > math.MaxInt64-first {
			return nil, errInvalid
		}

		end = first + length
		set = append(set, seqRange{first: first, last: end})
		data = data[n+m:]
	}
	return set, nil
}
