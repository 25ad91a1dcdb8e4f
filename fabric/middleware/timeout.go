package middleware

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// DefaultTimeout is the default of Timeout.After.
const DefaultTimeout = 5 * time.Second

// Timeout cancels the context of the calls that it wraps, but still waits for them to return. If a handler
// ignores its context and succeeds, its result is used. An error that is returned after the timeout wraps
// [ErrTimeout].
type Timeout struct {
	After time.Duration // default DefaultTimeout
}

// Handler limits the time of each call of next.
func (t Timeout) Handler(next Handler) Handler {
	return wrapHandler(next, func(ctx context.Context, _ *fabric.Message, f nextFunc[[]byte]) ([]byte, error) {
		data, late, err := callWithTimeout(ctx, t.After, f)
		if late {
			err = withCode(err, ErrTimeout)
		}
		return data, err
	})
}

// Sender limits the duration of each call of next. Outside a [Retry], that limits all attempts together;
// inside it, each attempt.
func (t Timeout) Sender(next Sender) Sender {
	return wrapSender(next, func(ctx context.Context, _ *fabric.Message, f nextFunc[*fabric.Message]) (*fabric.Message, error) {
		answer, _, err := callWithTimeout(ctx, t.After, f)
		return answer, err
	})
}

// callWithTimeout calls f with a timeout. late reports whether f failed after the timeout had expired; err
// then wraps ErrTimeout.
func callWithTimeout[R any](ctx context.Context, d time.Duration, f nextFunc[R]) (r R, late bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, cmp.Or(d, DefaultTimeout), ErrTimeout)
	defer cancel()
	if r, err = f(ctx); err == nil || ctx.Err() == nil || context.Cause(ctx) != ErrTimeout { //nolint:errorlint // only this timeout counts, not a cause that wraps one
		return r, false, err
	}
	if !errors.Is(err, ErrTimeout) {
		err = fmt.Errorf("%w: %w", ErrTimeout, err)
	}
	return r, true, err
}
