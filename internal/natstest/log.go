package natstest

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// Logger returns a logger for the node pid, which writes everything to the output of the test.
func Logger(t testing.TB, pid string) *slog.Logger {
	return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", pid)
}

// OnLog returns a logger that calls f with each record, in the goroutine that logs. f may block.
func OnLog(f func(slog.Record)) *slog.Logger { return slog.New(logHook(f)) }

type logHook func(slog.Record)

func (h logHook) Enabled(context.Context, slog.Level) bool      { return true }
func (h logHook) Handle(_ context.Context, r slog.Record) error { h(r); return nil }
func (h logHook) WithAttrs([]slog.Attr) slog.Handler            { return h }
func (h logHook) WithGroup(string) slog.Handler                 { return h }

// serverLog is the server's log, kept in memory.
type serverLog struct {
	mu    sync.Mutex // guards lines
	lines []string
}

var _ server.Logger = (*serverLog)(nil)

func (l *serverLog) add(level, format string, v []any) {
	line := level + " " + fmt.Sprintf(format, v...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, line)
}

func (l *serverLog) Noticef(format string, v ...any) { l.add("INF", format, v) }
func (l *serverLog) Warnf(format string, v ...any)   { l.add("WRN", format, v) }
func (l *serverLog) Fatalf(format string, v ...any)  { l.add("FTL", format, v) }
func (l *serverLog) Errorf(format string, v ...any)  { l.add("ERR", format, v) }
func (l *serverLog) Debugf(format string, v ...any)  { l.add("DBG", format, v) }
func (l *serverLog) Tracef(format string, v ...any)  { l.add("TRC", format, v) }

func (l *serverLog) asyncError(nc *nats.Conn, sub *nats.Subscription, err error) {
	if sub != nil {
		l.add("CLI", "%q on the subscription to %s", []any{err, sub.Subject})
		return
	}
	l.add("CLI", "%q on a connection", []any{err})
}

func (l *serverLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}

// count returns how many lines have the text.
func (l *serverLog) count(text string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.lines {
		if strings.Contains(line, text) {
			n++
		}
	}
	return n
}

func (l *serverLog) tail(n int) string { return tail(l.String(), n) }

// tail returns the last n lines of a text. It keeps only the first of the lines about failed health checks, which
// would hide their cause.
func tail(text string, n int) string {
	lines := slices.CompactFunc(strings.Split(strings.TrimSpace(text), "\n"), func(a, b string) bool {
		return strings.Contains(a, "Healthcheck failed") && strings.Contains(b, "Healthcheck failed")
	})
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
