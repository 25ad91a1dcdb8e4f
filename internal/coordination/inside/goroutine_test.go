package inside

import "testing"

// This test fails if a release of Go changes the first line of a stack trace.
func TestGoroutine(t *testing.T) {
	numbers := make(chan uint64)
	go func() { numbers <- Goroutine() }()
	mine, other := Goroutine(), <-numbers
	if again := Goroutine(); mine == 0 || other == 0 || mine == other || again != mine {
		t.Errorf("this goroutine has the numbers %d and %d, another one has %d; want one number for each, and none 0", mine, again, other)
	}
}
