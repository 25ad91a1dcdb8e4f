package fabric_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The tests in this file are about when a drain stops taking in messages, and about what handlers
// send after that.

// drainWithHandler drains n while a handler runs, which calls f when intake has stopped.
func drainWithHandler(t *testing.T, n *fabric.Node, f func(context.Context) error) <-chan error {
	t.Helper()
	go n.Handle(t.Context(), 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		if m.From != n.PID() {
			return nil, nil
		}
		time.Sleep(time.Second)
		if err := f(ctx); err != nil {
			t.Errorf("the handler of %s: %v", n.PID(), err)
		}
		return nil, nil
	})
	mustSend(t, t.Context(), n, n.PID(), nil)
	return natstest.Go(func() error { return n.Drain(within(t, time.Minute)) })
}

// establishLink returns a function that sends on a link whose receiver has responded before.
func establishLink(t *testing.T, n *fabric.Node, to fabric.PID) (send func(context.Context) error) {
	t.Helper()
	m := &fabric.Message{To: to, Mode: fabric.Reliable}
	mustSendMsg(t, t.Context(), n, m)
	mustFlush(t, t.Context(), n)
	return func(ctx context.Context) error { return n.SendMsg(ctx, m) }
}

func TestDrainsDoNotWaitForEachOther(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		toB, toA := establishLink(t, a, "b"), establishLink(t, b, "a")
		for _, drained := range []<-chan error{drainWithHandler(t, a, toB), drainWithHandler(t, b, toA)} {
			err := natstest.AwaitWithin(t, 20*time.Second, "Drain", drained)
			if lost, ok := errors.AsType[*fabric.DrainError](err); !ok || lost.Undeliverable != 1 {
				t.Errorf("Drain = %v, want 1 undeliverable message", err)
			}
		}
	})
}

// The messages to such a receiver bounce too, but it will accept them.
func TestDrainWaitsForAReconnectingReceiver(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		longLease := func(c *fabric.Config) { c.Lease = time.Minute }
		a := join(t, s, "a", longLease)
		b, link := joinLink(t, s, "b", longLease)
		await(t, a, "a", "b")
		drained := drainWithHandler(t, a, establishLink(t, a, "b"))
		link.Sever()
		time.Sleep(16 * time.Second) // it then reconnects between a probe's bounce and its check
		link.Heal()

		natstest.Check(t, <-drained)
		if got := b.Stats().Received; got != 2 {
			t.Errorf("%d messages have arrived, want 2", got)
		}
	})
}

// Some of the messages are on their way through the server when intake stops.
func TestDrainDeliversReliableMessagesToItself(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		link.Delay(20 * time.Millisecond)
		var got, want []byte
		handled := natstest.Go(func() error {
			return a.Handle(t.Context(), 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				if len(m.Data) > 0 {
					if m.Mode != fabric.Reliable {
						t.Errorf("message %d has the mode %v, want Reliable", m.Data, m.Mode)
					}
					got = append(got, m.Data...)
					return nil, nil
				}
				for i := range byte(100) {
					want = append(want, i)
					a.SendMsg(ctx, &fabric.Message{To: "a", Mode: fabric.Reliable, Data: []byte{i}})
					time.Sleep(10*time.Millisecond + time.Microsecond) // between the steps
				}
				return nil, nil
			})
		})
		mustSend(t, t.Context(), a, "a", nil)
		time.Sleep(105 * time.Millisecond)

		natstest.Check(t, a.Drain(within(t, 5*time.Second)))
		<-handled
		if !slices.Equal(got, want) {
			t.Errorf("handled %v, want %v", got, want)
		}
	})
}

func TestDrainAwaitsAStreamThatOutlivesItsHandler(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		closeAfter time.Duration
		want       error
	}{
		"a transfer":     {closeAfter: 2 * time.Second},
		"idle in a pool": {closeAfter: time.Hour, want: fabric.ErrStreamAborted},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			began := time.Now()
			drained := drainWithHandler(t, a, func(ctx context.Context) error {
				stream, err := a.OpenStream(context.WithoutCancel(ctx), "b", "file", -1)
				if err != nil {
					return err
				}
				err = stream.AwaitAccept(ctx)
				time.AfterFunc(tt.closeAfter, func() { stream.Close() })
				return err
			})

			stream := natstest.Must(b.AcceptStream(t.Context()))(t)
			if _, err := io.ReadAll(stream); !errors.Is(err, tt.want) {
				t.Errorf("the reader got %v, want %v", err, tt.want)
			}
			stream.Close()
			natstest.Check(t, <-drained)
			if took, limit := time.Since(began), fabric.DefaultFinishTimeout+time.Second; took > limit {
				t.Errorf("Drain took %v, want at most %v", took, limit)
			}
		})
	}
}

// What counts is when a message has arrived, and not when its handler makes a call.
func TestDrainStaysReachableForTimelyMessages(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct{ interval, finishTimeout time.Duration }{
		"a backlog":                    {interval: 300 * time.Millisecond},
		"a burst within FinishTimeout": {interval: 700 * time.Millisecond, finishTimeout: 10 * time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.FinishTimeout = tt.finishTimeout })
			go a.Handle(t.Context(), 2, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				time.Sleep(1500 * time.Millisecond)
				_, err := a.Anycast(ctx, "callback", nil)
				return nil, err
			})
			go b.Serve(t.Context(), "callback", 1, accept)
			go b.Handle(t.Context(), 2, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				if _, err := b.Request(ctx, "a", nil); err != nil {
					t.Errorf("the call for message %d: %v", m.ID, err)
				}
				return nil, nil
			})

			drained := natstest.Go(func() error {
				time.Sleep(time.Second)
				return b.Drain(within(t, time.Minute))
			})
			for range 12 {
				mustSend(t, t.Context(), a, "b", nil)
				time.Sleep(tt.interval)
			}
			natstest.Check(t, <-drained)
		})
	}
}
