package consume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// No cursor is saved meanwhile, so the stored progress does not show that the keys wait.
func TestRetryKeyWakesOnlyItsKey(t *testing.T) {
	cfg := Config{State: true, Backoff: time.Hour, SaveEvery: time.Hour}
	for name, join := range map[string]func(*deployment) *stateMember{
		"plain":       func(d *deployment) *stateMember { return d.joinWithState("a", cfg) },
		"partitioned": func(d *deployment) *stateMember { return d.joinPartitioned("a", cfg) },
	} {
		t.Run(name, func(t *testing.T) {
			natstest.Medium(t)
			withStates(t, func(t *testing.T, d *deployment) {
				var fixed atomic.Bool
				a := join(d).run(t, func(ctx context.Context, m *Message, state *total) error {
					switch {
					case fixed.Load():
						return countOrder(ctx, m, state)
					case m.Key == "postponed":
						return Postpone(time.Hour)
					}
					return errors.New("the endpoint is down")
				})
				d.send("failing", "postponed", "other")
				time.Sleep(time.Second)

				fixed.Store(true)
				var calls []<-chan error
				for _, key := range []string{"failing", "postponed", "unknown", "*"} {
					calls = append(calls, natstest.Go(func() error { return RetryKey(t.Context(), a.process.node, Config{Group: "g"}, key) }))
					time.Sleep(10 * time.Millisecond)
				}
				for _, done := range calls {
					natstest.Check(t, <-done)
				}

				a.awaitState(t, "failing", total{1})
				a.awaitState(t, "postponed", total{1})
				a.awaitState(t, "other", total{})
			})
		})
	}
}

// The handler has seen the cause of its wait before it was removed, and returns after RetryKey.
func TestRetryKeyDuringTheAttempt(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		var resumed atomic.Bool
		a := d.startWithState("a", Config{}, func(ctx context.Context, m *Message, state *total) error {
			if !resumed.Load() {
				time.Sleep(2 * time.Second)
				return Postpone(time.Hour)
			}
			return countOrder(ctx, m, state)
		})
		d.order("ada", "")
		time.Sleep(time.Second)

		resumed.Store(true)
		natstest.Check(t, RetryKey(t.Context(), a.process.node, Config{Group: "g"}, "ada"))

		a.awaitState(t, "ada", total{1})
	})
}
