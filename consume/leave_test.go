package consume

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A redelivery cannot move without its handler, so the member must wait for as long as that takes to finish, without an
// error or the advice to restart it.
func TestLeaveWaitsForSlowRedelivery(t *testing.T) {
	natstest.Medium(t)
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

// A handler may see the end of Handle's context before that of its own, for example because it has
// canceled that context itself. Its error must not use up an attempt.
func TestHandlerEndsTheContextOfHandle(t *testing.T) {
	natstest.Medium(t)
	cases := map[string]struct {
		result   error
		wantLeft uint64
	}{
		"success":           {nil, 2},
		"failure":           {errors.New("broken pipe"), 3},
		"permanent failure": {ErrPermanent, 3},
	}
	for name, tc := range cases {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			b.send("ada", "ada", "ada")
			a := b.member("a", Config{Attempts: 1})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			var calls atomic.Int32
			err := a.Handle(ctx, func(context.Context, *Message) error {
				calls.Add(1)
				cancel()
				return tc.result
			})

			if !errors.Is(err, context.Canceled) || calls.Load() != 1 {
				t.Errorf("Handle = %v after %d calls, want context.Canceled after one", err, calls.Load())
			}
			if lag := b.lag(a); lag.Skips != 0 {
				t.Errorf("%d messages were skipped, want none", lag.Skips)
			}

			var handled atomic.Uint64
			b.join("b", Config{Attempts: 1}, func(context.Context, *Message) error {
				handled.Add(1)
				return nil
			})
			time.Sleep(10 * time.Second)
			if got := handled.Load(); got != tc.wantLeft {
				t.Errorf("the successor got %d messages, want %d", got, tc.wantLeft)
			}
		})
	}
}

// Several goroutines commit outputs, one after the other. Handle must not wait until each of them
// has timed out.
func TestHandleGivesUpStoringProgressInAnOutage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.member("a", Config{Output: b.bills(nil)})
		ctx, cancel := context.WithCancel(t.Context())
		done := natstest.Go(func() error {
			return a.Handle(ctx, func(ctx context.Context, m *Message) error {
				time.Sleep(5 * time.Millisecond)
				return b.record(ctx, m)
			})
		})
		time.Sleep(2 * time.Second)
		b.publish(400, 200)
		b.await(100)

		a.link.Cut()
		defer a.link.Heal()
		time.Sleep(time.Second)
		began := time.Now()
		cancel()

		if err := <-done; !errors.Is(err, context.Canceled) || time.Since(began) > 11*time.Second {
			t.Errorf("Handle = %v after %v, want context.Canceled within 11 s", err, time.Since(began))
		}
	})
}
