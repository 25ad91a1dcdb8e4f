package status

import (
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/election"
)

// A jobSummary is what snapshots need of a job's record, whatever their time. A [jobCache] of whole
// records would make the heap of an observer two thirds larger.
type jobSummary struct {
	// Job has only the runs that its State and Failures depend on: see relevantRuns. The other
	// fields are derived from all runs.
	election.Job
	lastTook, medianTook time.Duration
	calls                []time.Time // see callTimes; nil if the record has the schedule's next time
}

func summarizeJob(stored *election.Job) *jobSummary {
	s := &jobSummary{Job: *stored, medianTook: medianDuration(stored.Runs)}
	if stored.Since.IsZero() || stored.Next.IsZero() {
		s.calls = callTimes(stored.Runs)
	}

	for _, r := range stored.Runs {
		if !r.Ended.IsZero() && r.Attempt > 0 {
			s.lastTook = r.Ended.Sub(r.Began)
		}
		if Result(r.Result()) == Succeeded { // release 0.2.0 stores no Success
			s.Success = newest(s.Success, r.Ended)
		}
	}
	s.Runs = slices.Clone(relevantRuns(stored.Runs)) // a subslice would keep the others in memory
	return s
}

// relevantRuns drops the runs before the last regular one that succeeded, unless a retry has been
// planned since. The deadline of a retry can depend on the times of all runs.
func relevantRuns(runs []election.Run) []election.Run {
	for i, r := range slices.Backward(runs) {
		if !r.RetryAt.IsZero() {
			break
		}
		if !r.Manual && Result(r.Result()) == Succeeded {
			return runs[i:]
		}
	}
	return runs
}

// callTimes returns when a crontab has called the job. Manual and resumed runs are left out.
func callTimes(runs []election.Run) []time.Time {
	calls := make([]time.Time, 0, len(runs))
	for i, r := range runs {
		// Release 0.2.0 stores neither Due nor Continues.
		again := !r.Continues.IsZero() || r.Due.IsZero() && i > 0 && (r.Attempt > 1 || !runs[i-1].Interrupted.IsZero())
		switch {
		case r.Manual || again:
		case r.Due.IsZero():
			calls = append(calls, r.Began)
		default:
			calls = append(calls, r.Due)
		}
	}
	return calls
}

// medianDuration returns the median duration of the typical runs, or 0 if there is none. Failed,
// resumed and manual runs are left out, because they may have done only a part of the work.
func medianDuration(runs []election.Run) time.Duration {
	var durations []time.Duration
	for _, r := range runs {
		if Result(r.Result()) == Succeeded && r.Continues.IsZero() && !r.Manual {
			durations = append(durations, r.Ended.Sub(r.Began))
		}
	}
	if len(durations) == 0 {
		return 0
	}
	slices.Sort(durations)
	return (durations[(len(durations)-1)/2] + durations[len(durations)/2]) / 2
}
