package pause

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestRetry(t *testing.T) {
	errTemporary, errFinal, errStopped := errors.New("temporary"), errors.New("final"), errors.New("stopped")
	for name, tt := range map[string]struct {
		results   []error // of the attempts; the last one repeats
		timeout   time.Duration
		wantCalls int
		want      []error
	}{
		"success":           {[]error{errTemporary, errTemporary, nil}, time.Minute, 3, []error{nil}},
		"final error":       {[]error{errTemporary, errFinal}, time.Minute, 2, []error{errFinal}},
		"context ends":      {[]error{errTemporary}, 50 * time.Millisecond, 2, []error{errStopped, errTemporary}},
		"context has ended": {[]error{errTemporary}, 0, 1, []error{errStopped, errTemporary}},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeoutCause(t.Context(), tt.timeout, errStopped)
			defer cancel()

			calls := 0
			err := Retry(ctx, func(err error) bool { return errors.Is(err, errTemporary) }, func() error {
				calls++
				return tt.results[min(calls, len(tt.results))-1]
			})

			for _, want := range tt.want {
				if !errors.Is(err, want) || calls != tt.wantCalls {
					t.Errorf("%s: got %v after %d calls, want %v after %d", name, err, calls, want, tt.wantCalls)
				}
			}
		})
	}
}

// An attempt that the context interrupts does not show why the earlier ones have failed.
func TestRetryKeepsTheErrorBeforeAnInterruptedAttempt(t *testing.T) {
	errFull, errStopped := errors.New("disk full"), errors.New("stopped")
	for name, interruption := range map[string]func(context.Context) error{
		"error": context.Context.Err,
		"cause": context.Cause,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Minute, errStopped)
			defer cancel()

			calls := 0
			err := Retry(ctx, AnyError, func() error {
				if calls++; calls == 1 {
					return errFull
				}
				<-ctx.Done()
				return interruption(ctx)
			})

			for _, want := range []error{errStopped, errFull, interruption(ctx)} {
				if !errors.Is(err, want) {
					t.Errorf("%s: got %v, want %v", name, err, want)
				}
			}
		})
	}
}
