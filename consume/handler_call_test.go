package consume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The first attempt gives up on its goroutine, which publishes during the second. Both publish on a
// copy of their message, as behind a wrapper that decodes it.
func TestOutputsBelongToOneAttempt(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		d.start("a", Config{Output: d.output()}, func(_ context.Context, m *Message) error {
			copied := *m
			copied.Publish("bills.of.ada", fmt.Append(nil, "attempt ", m.Attempt))
			if m.Attempt > 1 {
				time.Sleep(time.Second)
				return nil
			}
			time.AfterFunc(500*time.Millisecond, func() {
				m.Publish("bills.of.ada", []byte("late"))
				copied.Publish("bills.of.ada", []byte("late, on a copy"))
			})
			return errors.New("timeout")
		})

		d.send("ada")
		time.Sleep(5 * time.Second)

		if got, want := d.stored("bills.of.*"), []string{"attempt 2"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}

func TestOutputThatWouldBeLostEndsHandle(t *testing.T) {
	publish := func(m *Message) { m.Publish("bills.of.ada", nil) }
	for _, tt := range []struct {
		name    string
		handler Handler
	}{
		{"after its handler had returned", func(_ context.Context, m *Message) error {
			time.AfterFunc(time.Second, func() { publish(m) })
			return nil
		}},
		{"in OnSkip", func(context.Context, *Message) error { return ErrPermanent }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				a := d.start("a", Config{Output: d.output(), OnSkip: func(m *Message, _ error) { publish(m) }}, tt.handler)

				d.send("ada")
				natstest.AwaitWithin(t, time.Minute, "the end of Handle", a.ended)

				if want := "of message 1 is lost, because it was published " + tt.name; !strings.Contains(a.err.Error(), want) {
					t.Errorf("Handle = %v, want an error with %q", a.err, want)
				}
			})
		})
	}
}

func TestOutputAfterHandleHasReturnedIsLogged(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var logged atomic.Bool
		logger := natstest.OnLog(func(r slog.Record) {
			if r.Message == "output lost" {
				logged.Store(true)
			}
		})
		handled := make(chan *Message, 1)
		a := b.join("a", Config{Output: b.bills(nil), Logger: logger}, func(_ context.Context, m *Message) error {
			handled <- m
			return nil
		})
		b.send("ada")
		m := natstest.Await(t, "the message", handled)
		a.stop()

		m.Publish("bills.of.ada", nil)

		if !logged.Load() {
			t.Error("the lost output is not logged")
		}
	})
}

func TestFirstAttemptAllocatesOnlyItsMessage(t *testing.T) {
	env := new(memberEnv)
	delivered := &nats.Msg{Subject: "orders.ada.new"}

	got := testing.AllocsPerRun(100, func() {
		env.beginCall(newMessage(delivered, deliveryMetadata{}, 2)).call.end(nil)
	})

	if got > 1 {
		t.Errorf("an attempt takes %v allocations, want 1", got)
	}
}
