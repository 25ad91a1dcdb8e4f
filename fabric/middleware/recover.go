package middleware

import (
	"cmp"
	"context"
	"log/slog"
	"runtime/debug"

	"github.com/natsfabric/natsfabric/fabric"
)

// Recover turns a panic into a [*PanicError], so that other messages are still handled. Without Recover, a
// panic crashes the process.
type Recover struct {
	// Logger gets each panic with its stack. Default: slog.Default().
	Logger *slog.Logger
}

// Handler recovers the panics of next.
func (r Recover) Handler(next Handler) Handler {
	return wrapHandler(next, func(ctx context.Context, m *fabric.Message, f nextFunc[[]byte]) ([]byte, error) {
		data, err := callWithRecover(ctx, r.Logger, m, f)
		if e, ok := err.(*PanicError); ok { //nolint:errorlint // a wrapped one is the handler's own error
			err = withCode(e, ErrPanic)
		}
		return data, err
	})
}

// Sender recovers the panics of next, which can only come from other middleware.
func (r Recover) Sender(next Sender) Sender {
	return wrapSender(next, func(ctx context.Context, m *fabric.Message, f nextFunc[*fabric.Message]) (*fabric.Message, error) {
		return callWithRecover(ctx, r.Logger, m, f)
	})
}

func callWithRecover[R any](ctx context.Context, l *slog.Logger, m *fabric.Message, f nextFunc[R]) (r R, err error) {
	defer func() {
		if p := recover(); p != nil {
			e := &PanicError{p, debug.Stack()}
			cmp.Or(l, slog.Default()).ErrorContext(ctx, "panic", "from", m.From, "to", m.To, "id", m.ID, "type", m.Type,
				"err", p, "stack", string(e.Stack))
			var zero R
			r, err = zero, e
		}
	}()
	return f(ctx)
}
