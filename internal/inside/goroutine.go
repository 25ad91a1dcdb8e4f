package inside

import (
	"fmt"
	"runtime"
)

// Goroutine returns the number of the calling goroutine. A function can so find out whether a callback has called it.
// Go shows that number only in the first line of a stack trace, whose text it does not promise: see TestGoroutine.
func Goroutine() (n uint64) {
	var trace [64]byte
	fmt.Sscanf(string(trace[:runtime.Stack(trace[:], false)]), "goroutine %d", &n) // n stays 0 if the text is another one
	return n
}
