package memcluster

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

// maxLogLines is how much of each server's log a failed test prints.
const maxLogLines = 25

// A serverLog keeps the last lines that one server has logged, over all its restarts.
type serverLog struct {
	mu    sync.Mutex // guards the fields below
	lines []string
	fatal error
}

func (l *serverLog) Noticef(format string, v ...any) { l.add("INF", format, v) }
func (l *serverLog) Warnf(format string, v ...any)   { l.add("WRN", format, v) }
func (l *serverLog) Errorf(format string, v ...any)  { l.add("ERR", format, v) }
func (l *serverLog) Debugf(string, ...any)           {}
func (l *serverLog) Tracef(string, ...any)           {}

func (l *serverLog) Fatalf(format string, v ...any) {
	l.add("FTL", format, v)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.fatal = fmt.Errorf(format, v...)
}

func (l *serverLog) add(level, format string, v []any) {
	// These fail all the time, because all connections are in memory.
	if strings.Contains(format, "Accept Error") || strings.Contains(format, "connect to route") {
		return
	}
	line := time.Now().Format("15:04:05.000 ") + level + " " + fmt.Sprintf(format, v...)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines[max(0, len(l.lines)+1-maxLogLines):], line)
}

func (l *serverLog) fatalError() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.fatal
}

func (l *serverLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.lines, "\n")
}
