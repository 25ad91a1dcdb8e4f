package consume

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A redelivery cannot move without its handler, so the member must wait for as long as that takes to finish, without an
// error or the advice to restart it.
func TestLeaveWaitsForSlowRedelivery(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := strings.Fields("a b c d e f g h")
		b.skipFirst(keys...)
		logger := natstest.OnLog(func(r slog.Record) {
			if strings.Contains(r.Message, "restart this process") {
				t.Errorf("got the warning %q, want none", r.Message)
			}
		})
		w := b.join("former", Config{Logger: logger}, func(ctx context.Context, _ *Message) error {
			<-ctx.Done()
			time.Sleep(20 * time.Second)
			return nil
		})
		b.join("next", Config{}, func(ctx context.Context, _ *Message) error { return nil })
		time.Sleep(5 * time.Second)
		for i := range keys {
			natstest.Check(t, RetryMessage(natstest.Within(t, time.Minute), w.node, Config{Group: "g"}, uint64(i+1)))
		}
		time.Sleep(time.Second)
		b.join("third", Config{}, nil) // some partitions move
		time.Sleep(12 * time.Second)
		began := time.Now()
		w.cancel(context.Canceled) // the cause that the fixture expects of Handle
		if err := w.Leave(t.Context()); err != nil || time.Since(began) < 10*time.Second {
			t.Errorf("Leave = %v after %v, want nil when the handlers have finished", err, time.Since(began))
		}
	})
}
