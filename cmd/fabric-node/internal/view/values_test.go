package view

import (
	"fmt"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/status"
)

func TestLargestSetsAreListed(t *testing.T) {
	f := &status.Fabric{Cluster: "shop", Env: "production", Values: status.Values{MaxKeys: 4096, BucketBytes: 900, MaxBucketBytes: 2000}}
	for i := range 5 {
		f.Values.Sets = append(f.Values.Sets, status.ValueSet{Name: fmt.Sprint("a", i), Keys: 1, Bytes: 1})
	}
	f.Values.Sets = append(f.Values.Sets, status.ValueSet{Name: "long", Keys: 1, Bytes: 600}, status.ValueSet{Name: "many", Keys: 4000})

	const want = "SET KEYS BYTES many 4000/4096 0 long 1/4096 600 a0 1/4096 1 a1 1/4096 1 a2 1/4096 1 2 more"
	if got := strings.Join(strings.Fields(setsTable(f, false).Render(80)), " "); got != want {
		t.Errorf("the table is %q, want %q", got, want)
	}
	if got := setsTable(f, true).Render(80); !strings.Contains(got, "a4") {
		t.Errorf("with --all, the table is %q, want every set", got)
	}
	if got, want := summaryLine(f), "0 members, 7 sets of values (45% of their room used) in shop/production"; got != want {
		t.Errorf("the summary is %q, want %q", got, want)
	}
}
