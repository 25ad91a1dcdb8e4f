package election_test

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A churnLog collects the logs of a test's nodes, to be printed after a failure. Running the test again
// would not reproduce them, because goroutines run in a different order.
type churnLog struct {
	mu    sync.Mutex // guards lines
	lines []churnLogLine
}

type churnLogLine struct {
	at   time.Time
	text string
}

// Write takes one record of a handler of slog's.
func (rec *churnLog) Write(text []byte) (int, error) {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.lines = append(rec.lines, churnLogLine{time.Now(), string(text)})
	return len(text), nil
}

// loggerFor returns a logger for a node.
func (rec *churnLog) loggerFor(node string) *slog.Logger {
	return slog.New(slog.NewTextHandler(rec, &slog.HandlerOptions{
		Level: slog.LevelDebug,
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.String(a.Key, a.Value.Time().Format("15:04:05.000000000"))
			}
			return a
		},
	})).With("node", node)
}

// printBeforeViolation prints what was logged before the first violation in the history.
func (rec *churnLog) printBeforeViolation(t *testing.T, history []natstest.LeaderPeriod) {
	byStart := natstest.InOrder(history)
	for i, b := range byStart {
		if len(natstest.CheckLeaderPeriods(byStart[:i+1])) == 0 {
			continue
		}
		rec.mu.Lock()
		defer rec.mu.Unlock()
		for _, l := range rec.lines {
			if l.at.After(b.From.Add(-20*time.Second)) && l.at.Before(b.From.Add(time.Second)) {
				t.Log(l.text)
			}
		}
		return
	}
}
