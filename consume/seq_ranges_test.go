package consume

import "testing"

// A seqRanges contains exactly what was added, and its ranges stay sorted and apart.
func FuzzSeqRanges(f *testing.F) {
	f.Add([]byte{1, 0, 2, 0, 9, 3, 5, 1, 3, 1, 7, 1, 30, 2, 0, 40})
	f.Fuzz(func(t *testing.T, steps []byte) {
		var set seqRanges
		want := map[uint64]bool{}
		for ; len(steps) >= 2; steps = steps[2:] {
			first := 1 + uint64(steps[0])
			last := first + uint64(steps[1])
			set.add(seqRange{first, last})
			for seq := first; seq <= last; seq++ {
				want[seq] = true
			}
			for seq := range uint64(520) {
				if got := set.contains(seq); got != want[seq] {
					t.Fatalf("%v contains %d: %t, want %t", set, seq, got, want[seq])
				}
			}
			for i := 1; i < len(set); i++ {
				if set[i].first <= set[i-1].last+1 {
					t.Fatalf("the ranges of %v touch", set)
				}
			}
		}
	})
}

func TestSeqRangesAreBounded(t *testing.T) {
	var set seqRanges
	for i := range uint64(2 * maxSeqRanges) {
		seq := 1_000_000 + 2*i
		if i%2 == 0 {
			seq = 1_000_000 - 2*i
		}
		if set.add(seqRange{seq, seq}); !set.contains(seq) || len(set) > maxSeqRanges {
			t.Fatalf("after adding %d the set has %d ranges, and contains it: %t", seq, len(set), set.contains(seq))
		}
	}
}
