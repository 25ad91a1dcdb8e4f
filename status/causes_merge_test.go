package status

import (
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
)

// The error of failing work may end with a partition, so the merged problem says what it counts.
func TestMergedWorkFailuresCountMembers(t *testing.T) {
	var f Fabric
	for _, pid := range []fabric.PID{"a", "b", "c", "d"} {
		f.addWorkProblem(&Failure{PID: pid, Group: "feeds", Text: "partition 12 of 1024"}, "")
	}

	const want = "the work of a in group feeds keeps failing: partition 12 of 1024; 3 other members have the same problem"
	if got := mergeSimilar(f.Problems)[0].Text; got != want {
		t.Errorf("text = %q, want %q", got, want)
	}
}
