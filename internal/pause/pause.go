// Package pause has cancelable sleeps, retry backoff, and waits that are aligned across processes.
package pause

import (
	"context"
	"time"
)

// For waits for d. If ctx ends first, For returns its cause.
func For(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
