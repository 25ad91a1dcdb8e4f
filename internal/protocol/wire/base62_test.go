package wire

import (
	"math"
	"slices"
	"testing"
)

func TestParseID(t *testing.T) {
	ids := []uint64{1, 9, 10, 35, 36, 61, 62, 63, math.MaxUint64/62 - 1, math.MaxUint64 / 62, math.MaxUint64 - 1, math.MaxUint64}
	for n := uint64(62); n < math.MaxUint64/62; n *= 62 {
		ids = append(ids, n-1, n, n+1)
	}
	last := ""
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		s := string(AppendID(nil, id))
		if got, ok := ParseID(s); !ok || got != id || len(s) < len(last) || len(s) == len(last) && s <= last {
			t.Errorf("%d is written %q after %q, and read %d, %v", id, s, last, got, ok)
		}
		last = s
	}
}

func TestRandom(t *testing.T) {
	seen := make(map[string]bool)
	for range 1000 {
		s := Random(SecretLen)
		if len(s) != SecretLen || !isBase62(s) || seen[s] {
			t.Fatalf("random = %q", s)
		}
		seen[s] = true
	}
}
