package election

import (
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// sameProcessRetryDelay is how much longer than the others the process that failed waits before a retry. Another host
// should get it, because the failure may be that of one host.
const sameProcessRetryDelay = time.Second

// retryTime returns when the run that has failed at now is retried, or the zero time if it is not. rec.Runs must still
// have that run as its last.
func (c Config) retryTime(rec *jobRecord, failed Run, now time.Time) time.Time {
	if failed.Manual || failed.Canceled || failed.Retry+1 >= c.Attempts || rec.lastRun() == nil {
		return time.Time{}
	}
	at := now.Add(pause.Exponential(c.Backoff, c.MaxBackoff, failed.Retry))
	nextRun := rec.Next
	switch {
	case rec.Since.IsZero():
		nextRun = rec.periodEnd(rec.Period, now.Local())
	case c.Overlap == OverlapSkip && !nextRun.After(now): // that time will be skipped, and only the schedule knows the next
		return at
	}
	if !nextRun.IsZero() && !at.Before(nextRun) {
		return time.Time{}
	}
	return at
}

// A retrier is a process that may retry a failed run.
type retrier struct {
	pid      fabric.PID
	attempts int // its Config.Attempts
}

func (e *Election) retrier() retrier { return retrier{e.node.PID(), e.cfg.Attempts} }

// retryDelay reports whether p can retry the last run before nextRun, and how long it must wait for that. nextRun is
// zero if it is unknown.
func (rec *jobRecord) retryDelay(now, nextRun time.Time, p retrier) (delay time.Duration, ok bool) {
	last := rec.lastRun()
	if last == nil || last.RetryAt.IsZero() || last.Retry+1 >= p.attempts {
		return 0, false
	}
	at := last.RetryAt
	if last.PID == p.pid {
		at = at.Add(sameProcessRetryDelay)
	}
	at = latestTime(at, now)
	return at.Sub(now), nextRun.IsZero() || at.Before(nextRun)
}

// retryAt returns the run that retries the failed run r at now.
func (r Run) retryAt(now time.Time) Run {
	return Run{Began: now, Due: r.dueAt(), Continues: r.First(), Attempt: 1, Retry: r.Retry + 1}
}

// logRetry logs that run has failed with err, and will be retried.
func (e *Election) logRetry(run Run, err error) {
	e.cfg.Logger.Warn("job failed, and will be retried", "election", e.cfg.Name, "pid", e.node.PID(),
		"attempt", run.Retry+1, "attempts", e.cfg.Attempts, "backoff", run.RetryAt.Sub(run.Ended), "err", err)
}
