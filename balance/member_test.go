package balance

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The lease lapses and resumes under the same incarnation while the member's loop is held up, here
// by its logger. The running call has lost its lease all the same, and must be told to stop.
func TestLapseThatTheLoopHasMissed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const stall = 2 * ttl
		logger := natstest.OnLog(func(r slog.Record) {
			if strings.Contains(r.Message, "number of partitions has changed") {
				time.Sleep(stall)
			}
		})
		calls := make(chan context.Context, 2)
		a := startRun(t, s, "a", Config{Partitions: 1, Logger: logger}, func(ctx context.Context, task *Task) error {
			calls <- ctx
			return finishingIn(time.Minute)(ctx, task)
		})
		inc := a.node.Incarnation()
		startRun(t, s, "b", Config{Partitions: 2}, untilCanceled)

		a.link.CutReplies()
		time.Sleep(ttl)
		a.link.Heal()
		time.Sleep(stall)
		if got := a.node.Incarnation(); got != inc {
			t.Fatalf("incarnation = %d, want %d as before the lapse", got, inc)
		}
		if cause := context.Cause(fabric.Held(<-calls)); !errors.Is(cause, fabric.ErrLost) {
			t.Errorf("the cause of fabric.Held = %v, want fabric.ErrLost", cause)
		}
		natstest.AwaitWithin(t, time.Second, "the next call", calls)
	})
}
