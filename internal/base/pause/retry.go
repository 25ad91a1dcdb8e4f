package pause

import (
	"context"
	"errors"
	"fmt"
)

// Retry calls f until it succeeds, with [Backoff] between the attempts. It makes the first attempt
// even if ctx has ended, and calls retryable once for each error.
//
// If retryable returns false, Retry returns that error unchanged. If ctx ends, the error wraps both
// its cause and the last error of f, because callers test for the first and people need the second.
// If ctx has interrupted the last attempt, the error also wraps that of the attempt before.
func Retry(ctx context.Context, retryable func(error) bool, f func() error) error {
	var previous error
	for attempt := 0; ; attempt++ {
		err := f()
		if err == nil || !retryable(err) {
			return err
		}

		if cause := Backoff(ctx, attempt); cause != nil {
			interrupted := errors.Is(err, ctx.Err()) || errors.Is(err, cause)
			if interrupted && previous != nil {
				return fmt.Errorf("%w: %w (previous attempt: %w)", cause, err, previous)
			}
			return fmt.Errorf("%w: %w", cause, err)
		}
		previous = err
	}
}

// AnyError is the argument retryable of a [Retry] that only ctx can end.
func AnyError(error) bool { return true }
