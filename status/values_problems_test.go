package status

import (
	"slices"
	"testing"
)

func TestValuesAreAProblemFromEightyPercent(t *testing.T) {
	for _, tt := range []struct {
		name        string
		keys        int
		bucketBytes int64
		want        []string
	}{
		{"just below both limits", 3276, 1_679_999, nil},
		{"many keys", 3277, 0, []string{"flags: the set flags has 3277 of at most 4096 keys"}},
		{"many bytes", 1, 1_680_000, []string{": the room for shared values is 80% used: values can grow only until the bucket holds 2.0 MiB"}},
		{"beyond the limit", 1, 2_500_000, []string{": the room for shared values is used up: values can grow only until the bucket holds 2.0 MiB"}},
	} {
		f := Fabric{Values: Values{Sets: []ValueSet{{Name: "flags", Keys: tt.keys}}, MaxKeys: 4096, BucketBytes: tt.bucketBytes, MaxBucketBytes: 2_100_000}}
		f.findProblems()

		var got []string
		for _, p := range f.Problems {
			got = append(got, p.object()+": "+p.Text)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: the problems are %q, want %q", tt.name, got, tt.want)
		}
	}
}
