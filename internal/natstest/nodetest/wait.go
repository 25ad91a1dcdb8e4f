package nodetest

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"
)

// WaitTimeout limits every wait for something that normally takes well under a second.
const WaitTimeout = time.Minute

// Until polls f until it returns nil. Use it instead of [natstest.Eventually] when a timeout should report
// f's last error.
func Until(t testing.TB, f func() error) {
	t.Helper()
	for began, rest := time.Now(), 5*time.Millisecond; ; rest = min(2*rest, 100*time.Millisecond) {
		err := f()
		if err == nil {
			return
		}
		if time.Since(began) > WaitTimeout {
			t.Fatalf("after %v: %v", WaitTimeout, err)
		}
		time.Sleep(rest)
	}
}

// ErrorUnless returns nil if ok is true, and otherwise an error with this text.
func ErrorUnless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// RunConcurrently calls f for 0 to n-1 concurrently, and returns the errors.
func RunConcurrently(n int, f func(i int) error) error {
	var wg sync.WaitGroup
	errs := make([]error, n)
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// must is for a step within an expression that fails only if the test or the machine is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
