// Package progress limits work whose duration grows with the data, such as copying a stream. No
// fixed timeout suits such work, so it times out only when it stalls.
package progress

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// ErrStalled is the error of work that has stopped making progress.
var ErrStalled = errors.New("no progress")

// reportKey is the key of the context's function that restarts the timeout.
type reportKey struct{}

// Run calls work, and cancels its context if it does not call [Report] for the length of timeout.
// The error of work then also wraps [ErrStalled] and [context.DeadlineExceeded].
func Run(ctx context.Context, timeout time.Duration, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := fmt.Errorf("%w for %v: %w", ErrStalled, timeout, context.DeadlineExceeded)
	timer := time.AfterFunc(timeout, func() { cancel(stalled) })
	defer timer.Stop()

	err := work(context.WithValue(ctx, reportKey{}, func() { timer.Reset(timeout) }))
	if err != nil && errors.Is(context.Cause(ctx), stalled) && !errors.Is(err, stalled) {
		return fmt.Errorf("%w: %w", stalled, err)
	}
	return err
}

// Report restarts the timeout of the [Run] that ctx comes from. Without one, it does nothing.
func Report(ctx context.Context) {
	if restart, ok := ctx.Value(reportKey{}).(func()); ok {
		restart()
	}
}

// stepKey is the key of the context's function that receives descriptions.
type stepKey struct{}

// WithSteps returns a context in which [Describe] calls observe. That can happen for every record,
// so observe must be quick.
func WithSteps(ctx context.Context, observe func(step string)) context.Context {
	return context.WithValue(ctx, stepKey{}, observe)
}

// Describe says for people how far the work has come. Unlike [Report], it restarts no timeout.
func Describe(ctx context.Context, format string, args ...any) {
	if observe, ok := ctx.Value(stepKey{}).(func(string)); ok {
		observe(fmt.Sprintf(format, args...))
	}
}
