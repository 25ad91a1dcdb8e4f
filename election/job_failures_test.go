package election

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// Each word of a history is an attempt, a minute after the one before. With "+" it continues that
// run, and with "@" it is on another host. want has the indices of the attempts that are failures.
func TestFailuresLastUntilASuccess(t *testing.T) {
	retries := strings.Repeat(" +backoff", 2*maxStoredRuns)
	for history, want := range map[string][]int{
		"failed running":                    {0},
		"failed failed canceled running":    {1},
		"failed ok running":                 nil,
		"failed +running":                   {0},
		"failed missed abandoned running":   {0, 1, 2},
		"backoff":                           nil,
		"backoff +running":                  nil,
		"backoff running":                   {0},
		"late +running":                     {0},
		"crashed +running":                  nil,
		"crashed running":                   {0},
		"unstarted":                         {0},
		"unstarted +running":                {0},
		"unstarted +running@":               nil,
		"backoff" + retries:                 nil,
		"failed backoff" + retries:          {0},
		"failed backoff" + retries + " +ok": nil,
		"failed ok backoff" + retries:       nil,
	} {
		start := time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC)
		job, now := Job{Since: start}, start
		for word := range strings.FieldsSeq(history) {
			run := attemptOf(strings.Trim(word, "+@"), now)
			if strings.HasPrefix(word, "+") {
				run.Continues = job.lastRun().First()
			}
			if strings.HasSuffix(word, "@") {
				run.By = "other"
			}
			job.Runs = append(job.Runs, run)
			job.trimRuns()
			now = now.Add(time.Minute)
		}

		var got []int
		for _, r := range job.Failures("a", now) {
			got = append(got, int(r.Began.Sub(start).Minutes()))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: the failures are %v, want %v", history, got, want)
		}
	}
}

// attemptOf returns an attempt of the process a.
func attemptOf(kind string, at time.Time) Run {
	run := map[string]Run{
		"running":   {Attempt: 1},
		"crashed":   {Attempt: 1},
		"abandoned": {Attempt: MaxAttempts},
		"ok":        {Attempt: 1, Ended: at},
		"failed":    {Attempt: 1, Ended: at, Failure: "x"},
		"backoff":   {Attempt: 1, Ended: at, Failure: "x", RetryAt: at.Add(time.Second)},
		"late":      {Attempt: 1, Ended: at, Failure: "x", RetryAt: at.Add(-time.Hour)},
		"canceled":  {Attempt: 1, Ended: at, Failure: "x", Canceled: true},
		"missed":    {Ended: at, Failure: "x"},
		"unstarted": {Attempt: 1, Interrupted: at, Failure: "x"},
	}[kind]
	run.PID, run.Began = "a", at
	return run
}
