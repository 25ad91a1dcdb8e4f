package middleware

import (
	"context"

	"github.com/natsfabric/natsfabric/fabric"
)

// Awaited cancels a handler's context when the sender stops waiting. That time is known only if the sender
// has included it: see [fabric.Message.Deadline]. Use Awaited with handlers that can safely stop halfway.
type Awaited struct{}

// Handler limits the context of next.
func (Awaited) Handler(next Handler) Handler {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		if deadline, ok := m.Deadline(); ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithDeadline(ctx, deadline)
			defer cancel()
		}
		return next(ctx, m)
	}
}
