package inside

import "context"

type sharedPIDKey struct{}

// WithSharedPID returns a context for a call of fabric.Join whose caller can choose another PID. If the holder of the PID
// is connected, such a Join fails at once, instead of waiting for the renewal that proves that the holder is alive.
func WithSharedPID(ctx context.Context) context.Context {
	return context.WithValue(ctx, sharedPIDKey{}, true)
}

// SharedPID reports whether ctx comes from [WithSharedPID].
func SharedPID(ctx context.Context) bool { return ctx.Value(sharedPIDKey{}) != nil }
