package random

import (
	"fmt"
	"os"
	"runtime"
	"syscall"
	"time"
)

// failurePrefix begins the line with which a check fails.
const failurePrefix = "FAILED: "

// logWriter writes to standard output without a buffer, so that a panic loses nothing. It bypasses
// the lock of os.Stdout, which would order all goroutines in the eyes of the race detector.
type logWriter struct{}

func (logWriter) Write(line []byte) (int, error) { return syscall.Write(syscall.Stdout, line) }

// logf logs one line with the fake time, which starts at midnight.
func logf(format string, args ...any) {
	line := time.Now().UTC().AppendFormat(nil, "04:05.000000 ")
	line = fmt.Appendf(line, format, args...)
	logWriter{}.Write(append(line, '\n'))
}

// failf ends the seed at once, so that the log and the goroutines show the moment of the failure.
func failf(format string, args ...any) {
	fmt.Fprintf(logWriter{}, "%s%s\n\n%s\n", failurePrefix, fmt.Sprintf(format, args...), allStacks())
	os.Exit(1)
}

func allStacks() string {
	for size := 1 << 18; ; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}
