package inside

import (
	"fmt"
	"runtime"
)

// Goroutine returns the ID of the calling goroutine, with which a function can detect that a callback has
// called it. Go exposes the ID only in the first line of a stack trace, whose format may change: see
// TestGoroutine.
func Goroutine() (n uint64) {
	var trace [64]byte
	_, _ = fmt.Sscanf(string(trace[:runtime.Stack(trace[:], false)]), "goroutine %d", &n) // n stays 0 if the format differs
	return n
}
