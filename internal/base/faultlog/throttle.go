// Package faultlog limits the rate of log lines about a fault that many units of work share. If a
// database is down, thousands of keys, partitions or elections fail alike, and are retried.
package faultlog

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// In each Interval, a Throttle passes MaxLines lines with the same message, and then one summary.
const (
	MaxLines = 10
	Interval = 10 * time.Second
)

// CountKey is the attribute of a summary that says how many lines it stands for.
const CountKey = "failures"

// A Throttle limits the lines of the loggers that [Throttle.Logger] returns. It counts each message
// separately, so messages must be constants. At the end of an interval, it logs the last line that
// it has held back, with their number as [CountKey].
//
// The zero value is ready for use, and it is safe for concurrent use. Its owner calls
// [Throttle.Flush] when the work has ended, so that no line is logged later.
type Throttle struct {
	mu        sync.Mutex           // guards intervals and their fields; not held while logging
	intervals map[string]*interval // by message
}

// An interval begins with the first line of a message.
type interval struct {
	timer *time.Timer // ends it
	lines int

	// The last line that was held back, and where it was to go.
	last    slog.Record
	handler slog.Handler
}

// Logger returns a logger that writes to log, as far as t allows.
func (t *Throttle) Logger(log *slog.Logger) *slog.Logger {
	return slog.New(throttledHandler{Handler: log.Handler(), throttle: t})
}

// admit counts a line, and reports whether it may be logged now.
func (t *Throttle) admit(handler slog.Handler, line slog.Record) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	current := t.intervals[line.Message]
	if current == nil {
		message := line.Message
		current = &interval{timer: time.AfterFunc(Interval, func() { t.endInterval(message) })}
		if t.intervals == nil {
			t.intervals = map[string]*interval{}
		}
		t.intervals[message] = current
	}

	current.lines++
	if current.lines <= MaxLines {
		return true
	}
	current.last = line.Clone()
	current.handler = handler
	return false
}

func (t *Throttle) endInterval(message string) {
	t.mu.Lock()
	ended := t.intervals[message]
	delete(t.intervals, message)
	t.mu.Unlock()
	if ended != nil { // otherwise Flush was faster
		ended.finish()
	}
}

// Flush ends all intervals, and logs their summaries.
func (t *Throttle) Flush() {
	t.mu.Lock()
	all := t.intervals
	t.intervals = nil
	t.mu.Unlock()
	for _, ended := range all {
		ended.finish()
	}
}

// finish logs the summary of an interval that has been removed from its Throttle.
func (i *interval) finish() {
	i.timer.Stop()
	if heldBack := i.lines - MaxLines; heldBack > 0 {
		i.last.AddAttrs(slog.Int(CountKey, heldBack))
		// Like slog.Logger, this has nowhere to report a handler's error.
		_ = i.handler.Handle(context.Background(), i.last) //nolint:forbidigo // it stands for many calls
	}
}

type throttledHandler struct {
	slog.Handler
	throttle *Throttle
}

func (h throttledHandler) Handle(ctx context.Context, line slog.Record) error {
	if !h.throttle.admit(h.Handler, line) {
		return nil
	}
	return h.Handler.Handle(ctx, line)
}

func (h throttledHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return throttledHandler{Handler: h.Handler.WithAttrs(attrs), throttle: h.throttle}
}

func (h throttledHandler) WithGroup(name string) slog.Handler {
	return throttledHandler{Handler: h.Handler.WithGroup(name), throttle: h.throttle}
}
