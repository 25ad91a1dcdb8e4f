package wire

import (
	"math"
	"slices"
	"testing"
)

// TestSeries: the ids of a frame are read back from its tag.
func TestSeries(t *testing.T) {
	for _, ids := range [][]uint64{
		{1}, {1, 2, 3}, {5, 9, 13, 17, 18}, {7, 8, 100, 101, 102, 1000}, {math.MaxUint64 - 2, math.MaxUint64},
	} {
		var s IDList
		for _, id := range ids {
			if !s.Add(id) {
				t.Fatalf("%v: %d is refused", ids, id)
			}
		}
		var got []uint64
		steps := string(s.AppendSteps(nil))
		if len(ids) > 1 && !EachID(ids[0], steps, func(id uint64) { got = append(got, id) }) || len(ids) > 1 && !slices.Equal(got, ids) {
			t.Errorf("%v stands as %q, and is read as %v", ids, steps, got)
		}
	}
	var s IDList
	s.Add(5)
	if s.Add(5) || s.Add(4) {
		t.Error("ids that do not rise are taken")
	}
	n := 0
	for id, step := uint64(6), uint64(1); s.Add(id); id, step = id+step, step+1 {
		n++
	}
	if steps := s.AppendSteps(nil); len(steps) > MaxSteps || n < 20 {
		t.Errorf("%d ids take %d bytes", n, len(steps))
	}
}

func FuzzSteps(f *testing.F) {
	f.Add(uint64(1), "1:10_3_4:2")
	f.Add(uint64(9), "")
	f.Fuzz(func(t *testing.T, first uint64, steps string) {
		n := 0
		if EachID(first, steps, func(uint64) { n++ }); n > MaxFrameItems {
			t.Errorf("%q stands for %d ids", steps, n)
		}
	})
}
