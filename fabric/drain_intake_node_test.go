package fabric_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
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

// The message begins while Drain flushes, and its parts need longer than that flush.
func TestDrainDeliversALargeMessageToItself(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const roundTrip = 40 * time.Millisecond
		a, link := joinLink(t, s, "a")
		link.Delay(roundTrip)
		var handled atomic.Int32
		go a.Handle(t.Context(), 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			if len(m.Data) > 0 {
				handled.Add(1)
				return nil, nil
			}
			time.Sleep(roundTrip / 2)
			return nil, a.SendMsg(ctx, &fabric.Message{To: "a", Mode: fabric.Reliable, Data: make([]byte, 2<<20)})
		})
		mustSend(t, t.Context(), a, "a", nil)

		if err := a.Drain(within(t, 20*time.Second)); err != nil {
			t.Errorf("Drain = %v, want nil", err)
		}
		if got := handled.Load(); got != 1 {
			t.Errorf("%d messages were handled, want 1", got)
		}
	})
}

// While Drain waits for a reconnecting receiver, a handler sends its own node more than the inbox
// holds. Only the node's link to itself slows that handler down.
func TestDrainKeepsBackpressureOnMessagesToItself(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const count, size = 16, 512 << 10
		a := join(t, s, "a", func(c *fabric.Config) { c.Inbox.Bytes = 4 << 20 })
		_, link := joinLink(t, s, "b")
		await(t, a, "a", "b")
		sendToB := establishLink(t, a, "b")
		link.Sever()
		time.AfterFunc(2*time.Second, link.Heal)
		natstest.Check(t, sendToB(t.Context()))

		var handled atomic.Int32
		go a.Handle(t.Context(), 2, func(ctx context.Context, m *fabric.Message) (_ []byte, err error) {
			time.Sleep(50 * time.Millisecond)
			if len(m.Data) > 0 {
				handled.Add(1)
				return nil, nil
			}
			for i := 0; i < count && err == nil; i++ {
				err = a.SendMsg(ctx, &fabric.Message{To: "a", Mode: fabric.Reliable, Data: make([]byte, size)})
			}
			return nil, err
		})
		mustSend(t, t.Context(), a, "a", nil)

		if err := a.Drain(within(t, 20*time.Second)); err != nil {
			t.Errorf("Drain = %v, want nil", err)
		}
		if got := handled.Load(); got != count {
			t.Errorf("%d messages were handled, want %d", got, count)
		}
	})
}

func TestDrainAwaitsAStreamThatOutlivesItsHandler(t *testing.T) {
	natstest.Medium(t)
	const finishTimeout, never = 2, 3600
	// Times are in seconds since Drain began. A call keeps it in step 2 until callEnds.
	for name, tt := range map[string]struct {
		callEnds, arrives, opens, closes int
		surplusCall                      bool // runs from second 3 to 6
	}{
		"a transfer":                {opens: 1, closes: 2},
		"after FinishTimeout":       {opens: 3, closes: 4},
		"beside a surplus call":     {callEnds: 4, surplusCall: true, opens: 5, closes: 10},
		"long and surplus":          {callEnds: 4, arrives: 3, opens: 3, closes: 10},
		"idle in a pool":            {opens: 1, closes: never},
		"idle and surplus":          {callEnds: 4, arrives: 3, opens: 5, closes: never},
		"idle after a surplus call": {callEnds: 4, surplusCall: true, arrives: 3, opens: 7, closes: never},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var warned atomic.Bool
			a, _, b := joinTwo(t, s, func(c *fabric.Config) {
				c.FinishTimeout = finishTimeout * time.Second
				c.Logger = logHook(func(line string) {
					if strings.Contains(line, "outlived their handlers") {
						warned.Store(true)
					}
				}).logger()
			})
			ctx, began := within(t, time.Minute), time.Now()
			until := func(second int) time.Duration { return time.Duration(second)*time.Second - time.Since(began) }
			go a.Handle(ctx, 2, func(_ context.Context, m *fabric.Message) ([]byte, error) {
				time.Sleep(until(int(m.Data[0])))
				return nil, nil
			})
			go b.Handle(ctx, 2, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				if len(m.Data) > 0 {
					_, err := b.Request(ctx, "a", m.Data)
					return nil, err
				}
				time.Sleep(until(tt.opens))
				stream, err := b.OpenStream(context.WithoutCancel(ctx), "a", "file", -1)
				if err != nil {
					return nil, err
				}
				err = stream.AwaitAccept(ctx)
				time.AfterFunc(until(tt.closes), func() { stream.Close() })
				return nil, err
			})

			go b.Request(ctx, "a", []byte{byte(tt.callEnds)})
			time.AfterFunc(until(tt.arrives), func() { a.Send(ctx, "b", nil) })
			if tt.surplusCall {
				time.AfterFunc(until(3), func() { a.Send(ctx, "b", []byte{6}) })
			}
			time.Sleep(100 * time.Millisecond)
			drained := natstest.Go(func() error { return b.Drain(ctx) })

			var want error
			ends := tt.closes
			if tt.closes == never {
				want = fabric.ErrStreamAborted
				ends = tt.opens + finishTimeout
			}
			stream := natstest.Must(a.AcceptStream(ctx))(t)
			if _, err := io.ReadAll(stream); !errors.Is(err, want) {
				t.Errorf("the reader got %v, want %v", err, want)
			}
			stream.Close()
			natstest.Check(t, <-drained)
			if until(ends+1) < 0 {
				t.Errorf("Drain took %v, want about %d s", time.Since(began), ends)
			}
			if got := warned.Load(); got != (want != nil) {
				t.Errorf("warned = %t, want %t", got, !got)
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
