package consume

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
)

// A fault of the host skips no message, however long it lasts, and makes the process not ready meanwhile.
func TestHandlerNotBegun(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var repaired atomic.Bool
		var calls atomic.Int64
		w := b.join("a", Config{Attempts: 2}, func(ctx context.Context, m *Message) error {
			if m.Attempt != 1 {
				t.Errorf("message %d is in attempt %d, want 1", m.Sequence, m.Attempt)
			}
			if repaired.Load() {
				return b.record(ctx, m)
			}
			calls.Add(1)
			return fmt.Errorf("%w: no such file", ErrNotBegun)
		})
		notReady := func() string { return strings.Join(inside.Host(w.node).Session.FailedChecks(), "; ") }
		b.send("ada", "ada")
		time.Sleep(20 * time.Second)
		if got := calls.Load(); got < 4 || got > 20 {
			t.Errorf("%d calls in 20 s, want retries with a backoff", got)
		}
		if got := notReady(); !strings.HasSuffix(got, `"no such file"`) {
			t.Errorf("not ready because of %q, want the handler's error", got)
		}
		repaired.Store(true)
		b.await(2)
		if stats := w.Stats(); stats.Skipped != 0 || stats.Failures != 0 || notReady() != "" {
			t.Errorf("after the repair: %+v, not ready because of %q; want no skip, no failure, and a ready process", stats, notReady())
		}
	})
}
