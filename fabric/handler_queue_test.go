package fabric_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

type handlerFunc = func(context.Context, *fabric.Message) ([]byte, error)

// queueKinds are the calls that have a queue of their own, each with a way to send a request there.
var queueKinds = map[string]struct {
	handle  func(*fabric.Node, context.Context, string, int, handlerFunc) error
	request func(ctx context.Context, from *fabric.Node, name string) error
}{
	"Serve": {(*fabric.Node).Serve, func(ctx context.Context, from *fabric.Node, name string) error {
		_, err := from.Anycast(ctx, name, nil)
		return err
	}},
	"HandleTopic": {(*fabric.Node).HandleTopic, func(ctx context.Context, from *fabric.Node, name string) error {
		for _, err := range from.Gather(ctx, fabric.Query{Topic: name, Count: 1}, nil) {
			return err
		}
		return fabric.ErrNoReceiver
	}},
}

func TestHandlersWaitForTheConnection(t *testing.T) {
	natstest.Medium(t)
	for name, kind := range queueKinds {
		for outage, cut := range map[string]func(*natstest.Link){"closed": (*natstest.Link).Sever, "silent": (*natstest.Link).Cut} {
			natstest.RunBubble(t, name+"/"+outage, func(t *testing.T, s *natstest.Server) {
				a, link, b := joinTwo(t, s)
				cut(link)
				go kind.handle(a, t.Context(), "orders.created", 1, accept)
				err := kind.handle(a, within(t, 8*time.Second), "impatient", 1, accept)
				if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, fabric.ErrDisconnected) {
					t.Errorf("with a deadline: %v, want the deadline and ErrDisconnected", err)
				}

				link.Heal()
				time.Sleep(2 * time.Second)
				natstest.Check(t, kind.request(t.Context(), b, "orders.created"))

				link.Sever()
				time.AfterFunc(time.Second, func() { a.Leave(within(t, time.Second)) })
				if err := kind.handle(a, t.Context(), "late", 1, accept); !errors.Is(err, fabric.ErrClosed) {
					t.Errorf("when the node leaves: %v, want ErrClosed", err)
				}
			})
		}
	}
}

func TestDrainWaitsForEveryQueue(t *testing.T) {
	for name, kind := range queueKinds {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			go kind.handle(b, t.Context(), "orders", 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				time.Sleep(200 * time.Millisecond)
				return nil, b.Send(ctx, "a", nil)
			})
			time.Sleep(time.Second)
			results := make(chan error, 3)
			for range cap(results) {
				go func() { results <- kind.request(t.Context(), a, "orders") }()
			}
			time.Sleep(50 * time.Millisecond)
			if got := b.Stats(); got.Received != 3 || got.Waiting != 2 {
				t.Errorf("Stats = %+v, want 3 received and 2 waiting", got)
			}

			natstest.Check(t, b.Drain(t.Context()))
			for range cap(results) {
				natstest.Check(t, <-results)
			}
		})
	}
}

func TestTopicHandlersAreIndependent(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		var first, second, inbox atomic.Int64
		countInOrder := func(count *atomic.Int64) handlerFunc {
			return func(_ context.Context, m *fabric.Message) ([]byte, error) {
				if want := byte((count.Add(1) - 1) % 100); m.Topic != "orders.created" || m.Data[0] != want {
					t.Errorf("got %v on topic %q, want %d on orders.created", m.Data, m.Topic, want)
				}
				m.Data[0] = 255 // each handler owns its copy
				return nil, nil
			}
		}
		publish := func(want ...int64) {
			t.Helper()
			time.Sleep(time.Second)
			for i := range byte(100) {
				natstest.Check(t, a.Publish(t.Context(), "orders.created", []byte{i}))
				natstest.Check(t, a.Publish(t.Context(), "orders", []byte{i}))
			}
			time.Sleep(time.Second)
			mustFlush(t, t.Context(), a)
			if got := []int64{first.Load(), second.Load(), inbox.Load()}; !slices.Equal(got, want) {
				t.Errorf("two topic handlers and the inbox got %v messages, want %v", got, want)
			}
		}

		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go b.Handle(t.Context(), 1, countInOrder(&inbox))
		go b.HandleTopic(t.Context(), "orders.created", 1, countInOrder(&first))
		go b.HandleTopic(ctx, "orders.created", 1, countInOrder(&second))
		go b.HandleTopic(ctx, "orders.created", 1, replyAfter(t, time.Hour))
		publish(100, 100, 0)

		stop()
		natstest.Must(b.JoinTopic(t.Context(), "orders.created"))(t)
		publish(200, 100, 100)
		time.Sleep(fabric.DefaultFinishTimeout)
		if got := b.Stats().Dropped; got != 99 {
			t.Errorf("Stats.Dropped = %d, want the 99 that waited for the slow handler", got)
		}
	})
}

func TestFullTopicQueueFollowsThePolicy(t *testing.T) {
	for name, row := range map[string]struct {
		policy fabric.Policy
		want   error
	}{"Block": {fabric.Block, fabric.ErrInboxFull}, "DropOldest": {fabric.DropOldest, nil}} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox = fabric.Inbox{Messages: 2, OnFull: row.policy} })
			go b.Handle(t.Context(), 1, accept)
			go b.HandleTopic(t.Context(), "orders", 1, replyAfter(t, time.Hour))
			for range 5 {
				time.Sleep(time.Second)
				natstest.Check(t, a.Publish(t.Context(), "orders", nil))
			}
			time.Sleep(time.Second)

			natstest.Must(a.Request(t.Context(), "b", nil))(t)
			if err, got := a.Flush(t.Context()), b.Stats(); !errors.Is(err, row.want) || got.Rejected+got.Dropped != 2 {
				t.Errorf("Flush = %v with %+v, want %v and 2 messages lost", err, got, row.want)
			}
		})
	}
}
