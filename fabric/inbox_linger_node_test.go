package fabric_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// joinWithBacklog returns the members a and b, when b has that many messages from a in its inbox.
func joinWithBacklog(t *testing.T, s *natstest.Server, messages int) (a, b *fabric.Node) {
	t.Helper()
	a, _, b = joinTwo(t, s)
	await(t, b, "a", "b")
	for range messages {
		mustSend(t, t.Context(), a, "b", nil)
	}
	time.Sleep(time.Second)
	return a, b
}

// countPublishesOfB counts the sends to a and the broadcasts that b publishes, without its probes.
func countPublishesOfB(t *testing.T, s *natstest.Server) *atomic.Int64 {
	count, nc := new(atomic.Int64), s.Connect()
	for _, subject := range []string{"fab.c.*.u.a.b", "fab.c.*.b.b"} {
		natstest.Must(nc.Subscribe(subject, func(m *nats.Msg) {
			if len(m.Data) > 0 {
				count.Add(1)
			}
		}))(t)
	}
	natstest.Check(t, nc.Flush())
	return count
}

func TestForwardedBurstIsOnePublish(t *testing.T) {
	const messages = 20
	for name, forwarded := range map[string]fabric.Message{
		"a send":      {To: "a", Data: []byte("x")},
		"a Fast send": {To: "a", Data: []byte("x"), Mode: fabric.Fast},
		"a broadcast": {To: fabric.Everyone, Data: []byte("x")},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := joinWithBacklog(t, s, messages)
			handled, publishes := logHandled(t, a), countPublishesOfB(t, s)

			// The work leaves too long a gap for the sends to count as a burst by themselves.
			const work = 20 * time.Microsecond
			go b.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				time.Sleep(work)
				return nil, b.SendMsg(ctx, &forwarded)
			})
			time.Sleep(messages * work)
			synctest.Wait()

			wantIDs(t, "handled when the inbox is empty", handled, idRange(1, messages)...)
			if got := publishes.Load(); got != 1 {
				t.Errorf("got %d publishes, want 1", got)
			}
		})
	}
}

// Each worker waits for the effect of its send, so batching must not cost every round a timer.
func TestHandlersThatAwaitTheirSendsAreDelayedOnce(t *testing.T) {
	const messages = 640
	for name, workers := range map[string]int{"one worker": 1, "many workers": 32} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := joinWithBacklog(t, s, messages)
			arrived, finished := make(chan struct{}, messages), make(chan struct{}, messages)
			go a.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
				arrived <- struct{}{}
				return nil, nil
			})

			began := time.Now()
			go b.Handle(t.Context(), workers, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				natstest.Check(t, b.Send(ctx, "a", nil))
				<-arrived
				finished <- struct{}{}
				return nil, nil
			})
			for range messages {
				<-finished
			}

			if got := time.Since(began); got > time.Millisecond {
				t.Errorf("the handlers took %v, want at most 1ms", got)
			}
		})
	}
}

// A program takes one message of its backlog, sends a message to a, and stops reading.
func TestWhatEndsTheWaitOfAForwardedMessage(t *testing.T) {
	for _, test := range []struct {
		name    string
		backlog int
		to      fabric.PID
		then    func(context.Context, *fabric.Node) error
		want    time.Duration
	}{
		{name: "the inbox is empty", backlog: 1, to: "a"},
		{name: "nothing follows", backlog: 2, to: "a", want: time.Millisecond},
		{name: "a flush follows a send", backlog: 2, to: "a", then: func(ctx context.Context, n *fabric.Node) error { return n.Flush(ctx) }},
		{name: "a flush follows a broadcast", backlog: 2, to: fabric.Everyone, then: func(ctx context.Context, n *fabric.Node) error { return n.Flush(ctx) }},
		{name: "a request follows", backlog: 2, to: "a", then: func(ctx context.Context, n *fabric.Node) error {
			_, err := n.Request(ctx, "a", nil)
			return err
		}},
		{name: "a large message follows", backlog: 2, to: "a", then: func(ctx context.Context, n *fabric.Node) error {
			return n.Send(ctx, "a", make([]byte, 20<<10))
		}},
	} {
		natstest.RunBubble(t, test.name, func(t *testing.T, s *natstest.Server) {
			a, b := joinWithBacklog(t, s, test.backlog)
			arrivals := make(chan time.Time, 2)
			go a.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
				arrivals <- time.Now()
				return nil, nil
			})

			natstest.Must(b.Receive(t.Context()))(t)
			began := time.Now()
			mustSend(t, t.Context(), b, test.to, nil)
			if test.then != nil {
				natstest.Check(t, test.then(t.Context(), b))
			}

			if got := (<-arrivals).Sub(began); got != test.want {
				t.Errorf("the message arrived after %v, want %v", got, test.want)
			}
		})
	}
}

func TestUnreadBacklogDelaysOnlyOneSend(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := joinWithBacklog(t, s, 2)
		handled := logHandled(t, a)
		natstest.Must(b.Receive(t.Context()))(t)
		mustSend(t, t.Context(), b, "a", nil)
		time.Sleep(time.Second)

		mustSend(t, t.Context(), b, "a", nil)
		synctest.Wait()

		wantIDs(t, "handled without a wait", handled, 1, 2)
	})
}

// A program that forwards its backlog must learn of an outage from the call, so that it can retry.
func TestForwardedMessageFailsWhileDisconnected(t *testing.T) {
	for name, forwarded := range map[string]fabric.Message{
		"a send":           {To: "a"},
		"a Fast send":      {To: "a", Mode: fabric.Fast},
		"a broadcast":      {To: fabric.Everyone},
		"a Fast broadcast": {To: fabric.Everyone, Mode: fabric.Fast},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			b, link := joinLink(t, s, "b")
			await(t, a, "a", "b")
			for range 2 {
				mustSend(t, t.Context(), a, "b", nil)
			}
			time.Sleep(time.Second)
			link.Sever()
			defer link.Heal()
			time.Sleep(100 * time.Millisecond)

			natstest.Must(b.Receive(t.Context()))(t)
			err := b.SendMsg(t.Context(), &forwarded)

			if !errors.Is(err, fabric.ErrDisconnected) {
				t.Errorf("got %v, want ErrDisconnected", err)
			}
			natstest.Must(b.Receive(t.Context()))(t) // Leave would report an unread message
		})
	}
}
