package inside

import "context"

type hiddenConnKey struct{}

// WithHiddenConn tells package fabric that the program does not know of the connections that are
// dialed with the returned context. Opening and closing them calls none of the program's handlers,
// which would take that for the start or the end of its node. A failure still calls them.
func WithHiddenConn(ctx context.Context) context.Context {
	return context.WithValue(ctx, hiddenConnKey{}, true)
}

// IsHiddenConn reports whether ctx comes from [WithHiddenConn].
func IsHiddenConn(ctx context.Context) bool { return ctx.Value(hiddenConnKey{}) != nil }
