package fabric_test

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDrainPipeline: a stage of a pipeline is drained. Its handlers pass on the results of all that it had
// got, or the drain counts those that are lost.
func TestDrainPipeline(t *testing.T) {
	for _, own := range []bool{true, false} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			const jobs = 10
			first, stage, last := join(t, s, "first"), join(t, s, "stage"), join(t, s, "last")
			await(t, stage, "first", "last", "stage")
			handler := func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				time.Sleep(time.Second)
				if !own {
					ctx = t.Context() // not that of the handler
				}
				return nil, stage.SendMsg(ctx, &fabric.Message{To: "last", Mode: fabric.Mode(m.ID % 3), Data: m.Data})
			}
			go stage.Handle(t.Context(), 2, handler)
			ctx := within(t, time.Minute)
			for range jobs {
				mustSend(t, ctx, first, "stage", []byte("x"))
			}
			mustFlush(t, ctx, first)
			time.Sleep(1500 * time.Millisecond)
			err := stage.Drain(ctx)
			lost, got := 0, 0
			if e, ok := errors.AsType[*fabric.DrainError](err); ok {
				lost = e.Unhandled
			} else if err != nil {
				t.Errorf("Drain: %v", err)
			}
			for ; got+lost < jobs; got++ {
				if _, err := last.Receive(within(t, time.Second)); err != nil {
					t.Fatalf("%d of %d results came, %d are counted as lost", got, jobs, lost)
				}
			}
			if own && lost > 0 {
				t.Errorf("%d results were lost", lost)
			}
		})
	}
}

// TestDrainedHandlerSends: a handler that has begun can still send in every way while its node drains, and what it sends
// arrives.
func TestDrainedHandlerSends(t *testing.T) {
	const large = 3 << 20
	message := func(m fabric.Message) func(context.Context, *fabric.Node) error {
		return func(ctx context.Context, n *fabric.Node) error { return n.SendMsg(ctx, &m) }
	}
	for name, send := range map[string]func(context.Context, *fabric.Node) error{
		"fast":      message(fabric.Message{To: "last", Mode: fabric.Fast}),
		"acked":     message(fabric.Message{To: "last", Mode: fabric.Acked, Ack: fabric.Handled}),
		"reliable":  message(fabric.Message{To: "last", Mode: fabric.Reliable}),
		"large":     message(fabric.Message{To: "last", Mode: fabric.Reliable, Data: make([]byte, large)}),
		"durable":   message(fabric.Message{To: "last", Mode: fabric.Durable}),
		"broadcast": message(fabric.Message{To: fabric.Everyone}),
		"topic":     message(fabric.Message{Topic: "t"}),
		"request": func(ctx context.Context, n *fabric.Node) error {
			_, err := n.Request(ctx, "last", nil)
			return err
		},
		"service": func(ctx context.Context, n *fabric.Node) error {
			_, err := n.Anycast(ctx, "s", nil)
			return err
		},
		"question to many": func(ctx context.Context, n *fabric.Node) (err error) {
			for _, failed := range n.Gather(ctx, fabric.Query{Topic: "t", Count: 1}, nil) {
				err = errors.Join(err, failed)
			}
			return err
		},
		"stream": func(ctx context.Context, n *fabric.Node) error { return pour(ctx, n, "last", make([]byte, large)) },
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			stage, last := join(t, s, "stage"), join(t, s, "last", mailbox)
			await(t, stage, "last", "stage")
			ctx := within(t, time.Minute)
			natstest.Must(last.JoinTopic(ctx, "t"))(t)
			came := make(chan struct{}, 1) // one comes
			take := func(context.Context, *fabric.Message) ([]byte, error) {
				came <- struct{}{}
				return nil, nil
			}
			go last.Serve(ctx, "s", 1, take)
			go func() {
				if in, err := last.AcceptStream(ctx); err == nil {
					if n, err := io.Copy(io.Discard, in); n == large && err == nil {
						came <- struct{}{}
					}
					in.Close()
				}
			}()
			sent := make(chan error, 1)
			go stage.Handle(ctx, 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
				time.Sleep(time.Second)
				sent <- send(ctx, stage)
				return nil, nil
			})
			mustSendMsg(t, ctx, last, &fabric.Message{To: "stage", Mode: fabric.Acked})
			go last.Handle(ctx, 1, take)
			time.Sleep(time.Second / 2)
			natstest.Check(t, stage.Drain(ctx))
			if err := <-sent; err != nil {
				t.Errorf("the handler cannot send: %v", err)
			}
			natstest.AwaitWithin(t, time.Second, "what the handler has sent", came)
		})
	}
}
