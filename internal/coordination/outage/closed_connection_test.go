package outage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// A call retries on the connection of a node that has left, until its caller cancels it.
func TestClosedConnectionCountsAfterTheContextHasEnded(t *testing.T) {
	m := NewMonitor(t.Context(), slog.New(slog.DiscardHandler))
	m.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	got := m.ExplainClosed(ctx, fmt.Errorf("%w: %w", context.Canceled, nats.ErrConnectionClosed))
	if !errors.Is(got, errdefs.ErrClosed) || !errors.Is(got, context.Canceled) {
		t.Errorf("got %v, want both %v and %v", got, errdefs.ErrClosed, context.Canceled)
	}
	if got := m.ExplainClosed(ctx, context.Canceled); errors.Is(got, errdefs.ErrClosed) {
		t.Errorf("the end of the context alone gives %v, want no %v", got, errdefs.ErrClosed)
	}
}
