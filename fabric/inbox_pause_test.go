package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A handledLog has the data of the messages that its handler has finished, in order.
type handledLog struct {
	mu  sync.Mutex
	all []string
}

// handler takes d for each message, whatever its context does.
func (l *handledLog) handler(d time.Duration) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(_ context.Context, m *fabric.Message) ([]byte, error) {
		time.Sleep(d)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.all = append(l.all, string(m.Data))
		return nil, nil
	}
}

func (l *handledLog) get() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.all)
}

// sendNumbered sends count messages with one key to b, and returns their data.
func sendNumbered(t *testing.T, from *fabric.Node, mode fabric.Mode, count int) (sent []string) {
	t.Helper()
	for i := range count {
		sent = append(sent, fmt.Sprint(i))
		mustSendMsg(t, t.Context(), from, &fabric.Message{To: "b", Mode: mode, Type: "k", Data: []byte(sent[i])})
	}
	return sent
}

// An inboxReader passes the messages in the inbox of n to f, until ctx ends.
type inboxReader func(ctx context.Context, n *fabric.Node, f func(context.Context, *fabric.Message) ([]byte, error)) error

var inboxReaders = map[string]inboxReader{
	"Handle": func(ctx context.Context, n *fabric.Node, f func(context.Context, *fabric.Message) ([]byte, error)) error {
		return n.Handle(ctx, 1, f)
	},
	"HandleByKey": func(ctx context.Context, n *fabric.Node, f func(context.Context, *fabric.Message) ([]byte, error)) error {
		return n.HandleByKey(ctx, 2, keyIsType, f)
	},
	"Messages": func(ctx context.Context, n *fabric.Node, f func(context.Context, *fabric.Message) ([]byte, error)) error {
		for m, err := range n.Messages(ctx) {
			if err != nil {
				return err
			}
			_, _ = f(ctx, m)
		}
		return nil
	},
}

// start runs the reader until stop is called, which waits for it.
func (read inboxReader) start(t *testing.T, n *fabric.Node, f func(context.Context, *fabric.Message) ([]byte, error)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	result := natstest.Go(func() error { return read(ctx, n, f) })
	time.Sleep(10 * time.Millisecond)
	return func() {
		cancel()
		<-result
	}
}

// sendAndConfirm returns nil if the sender may take a message to b for delivered.
func sendAndConfirm(ctx context.Context, from *fabric.Node, mode fabric.Mode) error {
	if err := from.SendMsg(ctx, &fabric.Message{To: "b", Mode: mode}); err != nil {
		return err
	}
	return from.Flush(ctx)
}

func TestInboxConfirmsNothingAfterItsReader(t *testing.T) {
	natstest.Medium(t)
	for reader, read := range inboxReaders {
		for _, mode := range []fabric.Mode{fabric.Acked, fabric.Reliable} {
			for _, next := range []string{"reload", "Leave", "Drain"} {
				natstest.RunBubble(t, fmt.Sprint(reader, "/", mode, "/", next), func(t *testing.T, s *natstest.Server) {
					a, _, b := joinTwo(t, s)
					var handled handledLog
					read.start(t, b, handled.handler(0))()

					confirmed := natstest.Go(func() error { return sendAndConfirm(t.Context(), a, mode) })
					time.Sleep(2 * time.Second)
					select {
					case err := <-confirmed:
						t.Fatalf("the sender has got %v, want it to wait", err)
					default:
					}

					want, wantHandled := fabric.ErrInboxFull, 0
					switch next {
					case "reload":
						defer read.start(t, b, handled.handler(0))()
						want, wantHandled = nil, 1
					case "Leave":
						natstest.Check(t, b.Leave(t.Context()))
					case "Drain":
						natstest.Check(t, b.Drain(within(t, time.Minute)))
					}

					if got := natstest.AwaitWithin(t, 100*time.Millisecond, "the sender", confirmed); !errors.Is(got, want) {
						t.Errorf("the sender has got %v, want %v", got, want)
					}
					if got := len(handled.get()); got != wantHandled {
						t.Errorf("%d messages were handled, want %d", got, wantHandled)
					}
				})
			}
		}
	}
}

func TestPausedInboxRejectsBeforeItsSenderTimesOut(t *testing.T) {
	for name, send := range map[string]func(*testing.T, *fabric.Node) error{
		"Acked": func(t *testing.T, a *fabric.Node) error { return sendAndConfirm(t.Context(), a, fabric.Acked) },
		"Handled": func(t *testing.T, a *fabric.Node) error {
			return a.SendMsg(within(t, time.Minute), &fabric.Message{To: "b", Mode: fabric.Acked, Ack: fabric.Handled})
		},
		"a request with a short timeout": func(t *testing.T, a *fabric.Node) error {
			_, err := a.Request(within(t, time.Second), "b", nil)
			return err
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			var handled handledLog
			read := inboxReaders["Handle"]
			read.start(t, b, handled.handler(0))()

			if err := send(t, a); !errors.Is(err, fabric.ErrInboxFull) {
				t.Errorf("the sender has got %v, want ErrInboxFull", err)
			}

			read.start(t, b, handled.handler(0))()
			if got := handled.get(); len(got) > 0 {
				t.Errorf("the next handler has got %q, although it was rejected", got)
			}
		})
	}
}

// The pause outlasts all timeouts of a link, and large replies from the same sender pass meanwhile.
func TestReliableMessagesOutlastALongPause(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		large := make([]byte, 8<<20)
		read := inboxReaders["Handle"]
		defer read.start(t, a, func(context.Context, *fabric.Message) ([]byte, error) { return large, nil })()
		var handled handledLog
		read.start(t, b, handled.handler(0))()

		sent := sendNumbered(t, a, fabric.Reliable, 10)
		if reply := natstest.Must(b.Request(t.Context(), "a", nil))(t); len(reply.Data) != len(large) {
			t.Errorf("the reply has %d bytes, want %d", len(reply.Data), len(large))
		}
		time.Sleep(2 * time.Minute)
		defer read.start(t, b, handled.handler(0))()

		natstest.Check(t, a.Flush(t.Context()))
		if got := handled.get(); !slices.Equal(got, sent) {
			t.Errorf("handled %q, want %q", got, sent)
		}
		if got := b.Stats().Repeated; got > 0 {
			t.Errorf("the sender has retransmitted %d messages, want none", got)
		}
	})
}

// The dispatcher waits for space with a message that it has confirmed already.
func TestMessageThatIsBeingDeliveredJoinsTheBacklog(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const capacity = 16
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Messages = capacity })
		var handled handledLog
		stop := inboxReaders["Handle"].start(t, b, handled.handler(200*time.Millisecond))
		for range capacity {
			sendNumbered(t, a, fabric.Fast, 1)
			time.Sleep(time.Millisecond)
		}

		natstest.Check(t, sendAndConfirm(t.Context(), a, fabric.Reliable))
		if got := b.Stats().Received; got != capacity {
			t.Fatalf("the inbox has received %d messages, want %d and one that waits for space", got, capacity)
		}
		stop()

		if got := len(handled.get()); got != capacity+1 {
			t.Errorf("%d messages were handled, want %d", got, capacity+1)
		}
	})
}

func TestInboxStaysOpenForAnotherHandler(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		var handled handledLog
		read := inboxReaders["Handle"]
		defer read.start(t, b, handled.handler(2*time.Second))()
		sendNumbered(t, a, fabric.Acked, 1)

		read.start(t, b, handled.handler(0))()

		natstest.Check(t, sendAndConfirm(within(t, time.Second), a, fabric.Acked))
	})
}

func TestReloadKeepsTheOrderOfALongBacklog(t *testing.T) {
	natstest.Medium(t)
	for reader, read := range inboxReaders {
		for _, mode := range []fabric.Mode{fabric.Reliable, fabric.Durable} {
			if reader == "Messages" && mode == fabric.Durable {
				continue // that loop does not call Done
			}
			natstest.RunBubble(t, fmt.Sprint(reader, "/", mode), func(t *testing.T, s *natstest.Server) {
				a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Mailbox.On = mode == fabric.Durable })
				var handled handledLog
				stop := read.start(t, b, handled.handler(700*time.Millisecond))
				sent := sendNumbered(t, a, mode, 30)
				time.Sleep(time.Second)

				began := time.Now()
				stop()
				if took := time.Since(began); took > fabric.DefaultFinishTimeout+time.Second {
					t.Errorf("the stop has taken %v, want at most FinishTimeout and one message", took)
				}
				defer read.start(t, b, handled.handler(0))()
				time.Sleep(time.Second)

				if got := handled.get(); !slices.Equal(got, sent) {
					t.Errorf("handled %q, want %q", got, sent)
				}
			})
		}
	}
}
