package status

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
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

func TestMergedProblemsSayIfTheirErrorsDiffer(t *testing.T) {
	for last, want := range map[string]string{
		"exit code 1": "a failed 0s ago with exit code 1; 3 others have the same problem",
		"exit code 2": "a failed 0s ago with exit code 1; 3 others have the same problem, not all with that error",
	} {
		var f Fabric
		for i, failure := range []string{"exit code 1", "exit code 1", "exit code 1", last} {
			run := election.Run{Attempt: 1, Ended: f.Time.Add(time.Millisecond), Failure: failure}
			f.checkJobFailures(&Job{Name: string(rune('a' + i)), failures: []election.Run{run}})
		}

		if got := mergeSimilar(f.Problems)[0].Text; got != want {
			t.Errorf("text = %q, want %q", got, want)
		}
	}
}
