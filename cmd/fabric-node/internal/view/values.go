package view

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/status"
)

// maxListedSets is how many sets of shared values are listed without --all.
const maxListedSets = 5

// setsTable lists the largest sets of shared values, and counts the others.
func setsTable(f *status.Fabric, all bool) *screen.Table {
	sets := f.Values.Sets
	if len(sets) > maxListedSets && !all {
		largestFirst := func(a, b status.ValueSet) int { return cmp.Compare(fillOf(f.Values, b), fillOf(f.Values, a)) }
		sets = slices.SortedStableFunc(slices.Values(sets), largestFirst)[:maxListedSets]
	}

	t := screen.NewTable("SET", ">KEYS", ">BYTES")
	for _, set := range sets {
		t.Add(set.Name, fmt.Sprintf("%d/%d", set.Keys, f.Values.MaxKeys), set.Bytes)
	}
	if more := len(f.Values.Sets) - len(sets); more > 0 {
		t.Add(fmt.Sprintf("%d more", more))
	}
	return t
}

// fillOf returns the larger of the fractions that a set uses of the two limits.
func fillOf(v status.Values, set status.ValueSet) float64 {
	byKeys := float64(set.Keys) / float64(max(v.MaxKeys, 1))
	byBytes := float64(set.Bytes) / float64(max(v.MaxBucketBytes, 1))
	return max(byKeys, byBytes)
}

// valuesSummary counts the sets, and says how much of their room is used.
func valuesSummary(v status.Values) string {
	if v.Uncounted {
		return fmt.Sprintf("values not counted within --timeout (%d%% of their room used)", v.PercentUsed())
	}
	return fmt.Sprintf("%s of values (%d%% of their room used)", screen.Plural(len(v.Sets), "set"), v.PercentUsed())
}
