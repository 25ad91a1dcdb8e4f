package election

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
)

// Whatever times and counts a job's record has, a leader can decide what to do. A run that is due
// begins now, and the record that the leader would store is within its limit.
func FuzzJobRecord(f *testing.F) {
	f.Add([]byte(`{"runs":[{"began":"2026-01-01T03:00:00Z","ended":"2026-01-01T03:01:00Z","attempt":1,"failure":"no","retry_at":"2026-01-02T11:00:00Z"}]}`))
	f.Add([]byte(`{"period":-1,"pauses":[{"for":-1}],"runs":[{"began":"2026-01-02T11:30:00Z","attempt":-1,"retry":-1,"manual":true}]}`))
	f.Add([]byte(`{"since":"9999-01-01T00:00:00Z","schedule":"x","runs":[{"attempt":2000000000,"canceled":true}],"was":{"runs":null}}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		now := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
		hourly := scheduleState{Schedule: Every(time.Hour), id: "hourly", justStarted: true, maxLate: day, startedAt: time.Now(), retrier: retrier{attempts: 3}}
		for kind, decide := range map[string]func(*jobRecord) (Run, bool, error){
			"scheduled": func(rec *jobRecord) (Run, bool, error) { return rec.decideScheduled(now, hourly) },
			"periodic":  func(rec *jobRecord) (Run, bool, error) { return rec.decidePeriodic(now, now, time.Hour) },
		} {
			rec, err := electionrecord.ParseJob[jobRecord](value)
			if err != nil {
				return
			}
			rec.Failures(noRunner, now)
			rec.clampFutureTimes(now)
			rec.endCanceledRun(now)

			if run, due, _ := decide(&rec); due && !run.Began.Equal(now) {
				t.Errorf("after %s, a %s run begins at %v, want %v", value, kind, run.Began, now)
			}
			rec.trimRuns()
			if got := len(rec.Runs); got > maxStoredRuns {
				t.Errorf("after %s, a %s job keeps %d runs, want at most %d", value, kind, got, maxStoredRuns)
			}
		}
	})
}
