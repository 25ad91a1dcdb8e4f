package status

import (
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// The runs that a summary drops do not matter, in any sequence of three runs.
func TestJobSummaryKeepsStateAndFailures(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	var check func(runs []election.Run)
	check = func(runs []election.Run) {
		now := start.Add(time.Duration(len(runs)) * 40 * time.Minute)
		whole := &election.Job{Period: time.Hour, Runs: runs}
		summary := summarizeJob(whole)
		for _, leader := range []fabric.PID{"", "a"} {
			if got, want := summary.State(leader, now), whole.State(leader, now); got != want {
				t.Fatalf("State(%q) = %v, want %v, for %+v", leader, got, want, runs)
			}
			if got, want := summary.Failures(leader, now), whole.Failures(leader, now); !slices.Equal(got, want) {
				t.Fatalf("Failures(%q) = %+v, want %+v, for %+v", leader, got, want, runs)
			}
		}
		if len(runs) == 3 {
			return
		}

		for _, next := range []election.Run{
			{}, {Ended: now}, {Interrupted: now, Failure: "not begun"},
			{Ended: now, Failure: "exit code 4"}, {Ended: now, Failure: "exit code 4", RetryAt: now.Add(time.Minute)},
		} {
			next.PID = "a"
			next.Attempt = 1
			next.Began = now
			for _, manual := range []bool{false, true} {
				next.Manual = manual
				check(append(runs, next))
				if len(runs) > 0 {
					resumed := next
					resumed.Continues = runs[len(runs)-1].First()
					check(append(runs, resumed))
				}
			}
		}
	}
	check(nil)
}

func TestJobSummaryOfAHealthyJobKeepsOneRun(t *testing.T) {
	runs := slices.Repeat([]election.Run{{Attempt: 1, Ended: time.Unix(1, 0)}}, 10)
	if got := cap(summarizeJob(&election.Job{Runs: runs}).Runs); got != 1 {
		t.Errorf("the summary has space for %d runs, want 1", got)
	}
}

// Only the oldest run shows that the crontab calls at 03:00, and so replaces a retry at 04:00.
func TestJobSummaryKeepsTheDeadlineOfARetry(t *testing.T) {
	at := func(day, hour int) time.Time { return time.Date(2026, 1, day, hour, 0, 0, 0, time.UTC) }
	whole := &election.Job{Period: 24 * time.Hour, Runs: []election.Run{
		{Attempt: 1, Began: at(1, 3), Ended: at(1, 3)},
		{Attempt: 1, Began: at(2, 9), Ended: at(2, 9)},
		{Attempt: 1, Began: at(3, 9), Ended: at(3, 9), Failure: "exit code 4", RetryAt: at(4, 4)},
	}}
	if got := summarizeJob(whole).State("", at(3, 10)); got != election.RunFailed {
		t.Errorf("State = %v, want %v", got, election.RunFailed)
	}
}
