package embedded

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// A serverLogger forwards the server's log to slog: notices at level Info, and traces at level Debug. Until
// the server is up, its first fatal error goes to the channel fatal instead, because nats-server has no
// other way to report that it could not start.
type serverLogger struct {
	log   *slog.Logger
	full  atomic.Bool // a write has failed because the disk was full
	fatal chan error  // capacity 1; later errors are logged

	upSince       atomic.Pointer[time.Time] // nil until the server accepts connections
	duplicateName atomic.Pointer[time.Time] // when a server of the same name last connected
}

var _ server.Logger = (*serverLogger)(nil)

func (l *serverLogger) Noticef(format string, v ...any) { l.log.Info(fmt.Sprintf(format, v...)) }
func (l *serverLogger) Debugf(format string, v ...any)  { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l *serverLogger) Tracef(format string, v ...any)  { l.log.Debug(fmt.Sprintf(format, v...)) }

// Warnf adds to the server's warnings about recovering its store that they are expected after a crash.
func (l *serverLogger) Warnf(format string, v ...any) {
	text := fmt.Sprintf(format, v...)
	if strings.Contains(text, "state is outdated; attempting to recover") || strings.Contains(text, "Stream state outdated") ||
		strings.HasSuffix(text, "errored: prior state file") {
		text += "; this is usual after a kill or a power cut"
	}
	l.log.Warn(text)
}

// Errorf also detects a full disk and a duplicate name, because nats-server reports them only in its
// log. It compares texts, because some of the server's errors do not wrap errDiskFull.
func (l *serverLogger) Errorf(format string, v ...any) {
	for _, arg := range v {
		if err, ok := arg.(error); ok && strings.Contains(err.Error(), errDiskFull.Error()) {
			l.full.Store(true)
		}
	}

	text := fmt.Sprintf(format, v...)
	if strings.Contains(format, "Remote server has a duplicate name") {
		l.duplicateName.Store(new(time.Now()))
	}
	l.log.Error(text)
}

// Fatalf is called with locks of the server held.
func (l *serverLogger) Fatalf(format string, v ...any) {
	err := &fatalError{text: fmt.Sprintf(format, v...)}
	for _, arg := range v {
		if cause, ok := arg.(error); ok {
			err.cause = cause
		}
	}
	if l.upSince.Load() == nil {
		select {
		case l.fatal <- err:
			return
		default:
		}
	}
	l.log.Error(err.text)
}

// fatalError is a fatal log message of the server, and the error that it was about.
type fatalError struct {
	text  string
	cause error
}

func (e *fatalError) Error() string { return e.text }
func (e *fatalError) Unwrap() error { return e.cause }
