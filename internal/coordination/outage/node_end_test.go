package outage

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// A node that has lost its PID cancels its calls a moment before it closes.
func TestCallThatTheNodeHasCanceled(t *testing.T) {
	node, end := context.WithCancelCause(t.Context())
	m := NewMonitor(node, slog.New(slog.DiscardHandler))
	if got := m.ExplainClosed(t.Context(), context.Canceled); got != context.Canceled {
		t.Errorf("while the node runs, the error is %v, want it unchanged", got)
	}

	cause := errors.New("another process has the PID")
	end(cause)
	got := m.ExplainClosed(t.Context(), context.Canceled)
	for _, want := range []error{errdefs.ErrClosed, cause} {
		if !errors.Is(got, want) {
			t.Errorf("the error is %v, want it to match %v", got, want)
		}
	}
}
