package contract

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// withOrders runs f in fake time, with a node and a consumer of a stream that has 100 messages of one key.
func withOrders(t *testing.T, f func(t *testing.T, node *fabric.Node, c *consume.Consumer)) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js := natstest.JetStream(t, s.Connect())
		natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
		for range 100 {
			natstest.Must(js.Publish(t.Context(), "orders.ada", nil))(t)
		}
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", NATS: s.Link().Options()}))(t)
		defer node.Leave(t.Context())
		f(t, node, natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(t))
	})
}

// A busy service always has work in flight. Drain must let that finish, including the locks that it still needs, and
// begin no more.
func TestDrainBeginsNoFurtherWork(t *testing.T) {
	withOrders(t, func(t *testing.T, node *fabric.Node, c *consume.Consumer) {
		locker := workLocker(node)
		var begun, finished atomic.Int64
		step := func(ctx context.Context, name string) error {
			return locker.Do(ctx, name, func(ctx context.Context, _ *lock.Lock) error { time.Sleep(time.Second); return ctx.Err() })
		}
		unit := func(ctx context.Context, name string) error {
			begun.Add(1)
			err := errors.Join(step(ctx, name), step(ctx, name))
			if err == nil {
				finished.Add(1)
			}
			return err
		}
		handled := natstest.Go(func() error {
			return c.Handle(t.Context(), func(ctx context.Context, _ *consume.Message) error { return unit(ctx, "handler") })
		})
		looped := natstest.Go(func() (err error) {
			for err == nil {
				err = locker.Do(t.Context(), "loop", func(ctx context.Context, _ *lock.Lock) error { return unit(ctx, "inner") })
			}
			return err
		})
		time.Sleep(4500 * time.Millisecond)
		began := time.Now()
		natstest.Check(t, node.Drain(t.Context()))
		if took := time.Since(began); took > 2*time.Second || begun.Load() != 6 || finished.Load() != 6 {
			t.Errorf("Drain took %v, and %d of %d units finished; want at most 2 s, and 6 of 6", took, finished.Load(), begun.Load())
		}
		for _, ended := range []<-chan error{handled, looped} {
			if err := natstest.Await(t, "the end of the work", ended); !errors.Is(err, fabric.ErrClosed) {
				t.Errorf("the work ended with %v, want ErrClosed", err)
			}
		}
	})
}

// Without a deadline, Drain waits for the default time for a function that only waits for its context.
func TestDrainCancelsAfterFinishTimeout(t *testing.T) {
	withOrders(t, func(t *testing.T, node *fabric.Node, _ *consume.Consumer) {
		go workLocker(node).Do(t.Context(), "idle", func(ctx context.Context, _ *lock.Lock) error { <-ctx.Done(); return nil })
		time.Sleep(time.Second)
		began := time.Now()
		natstest.Check(t, node.Drain(t.Context()))
		if took := time.Since(began); took.Round(time.Second) != fabric.DefaultFinishTimeout {
			t.Errorf("Drain took %v, want %v", took, fabric.DefaultFinishTimeout)
		}
	})
}

// The bubble fails if the consumer leaves a goroutine behind.
func TestUnusedConsumerEndsWithItsNode(t *testing.T) {
	withOrders(t, func(*testing.T, *fabric.Node, *consume.Consumer) {})
	withOrders(t, func(t *testing.T, node *fabric.Node, c *consume.Consumer) {
		natstest.Check(t, node.Leave(t.Context()))
		if err := c.Handle(t.Context(), nil); !errors.Is(err, fabric.ErrClosed) {
			t.Errorf("Handle after Leave = %v, want ErrClosed", err)
		}
	})
}
