package gauge

import (
	"fmt"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/status"
)

func TestObjectLabels(t *testing.T) {
	var many []status.Problem
	var first []string
	for i := range 2 * maxObjectsPerCode {
		many = slices.Insert(many, 0, status.Problem{Election: fmt.Sprintf("job%03d", i)})
		first = append(first, many[0].Election)
	}
	for name, tt := range map[string]struct {
		problems []status.Problem
		want     []string
	}{
		"the whole fabric":         {[]status.Problem{{}}, []string{""}},
		"two members of one group": {[]status.Problem{{Group: "crawl", PID: "a"}, {Group: "crawl", PID: "b"}}, []string{"crawl"}},
		"not UTF-8":                {[]status.Problem{{Election: "a\xff"}, {Election: "a\xfe"}}, []string{"a\uFFFD"}},
		"too many":                 {many, first[:maxObjectsPerCode]},
	} {
		var got []string
		for _, labels := range objectLabels(tt.problems) {
			got = append(got, labels[2])
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: objects are %q, want %q", name, got, tt.want)
		}
	}
}
