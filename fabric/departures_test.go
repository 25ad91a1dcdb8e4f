package fabric_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// replyAfter returns a handler that takes d, whatever happens to its node.
func replyAfter(t *testing.T, d time.Duration) handlerFunc {
	return func(context.Context, *fabric.Message) ([]byte, error) {
		<-within(t, d).Done()
		return nil, nil
	}
}

func TestCallsToMemberThatLeaves(t *testing.T) {
	request := func(size int) func(context.Context, *fabric.Node) error {
		return func(ctx context.Context, n *fabric.Node) error {
			_, err := n.Request(ctx, "b", make([]byte, size))
			return err
		}
	}
	for name, call := range map[string]func(context.Context, *fabric.Node) error{
		"request":       request(1),
		"large request": request(1 << 20),
		"acked": func(ctx context.Context, n *fabric.Node) error {
			return n.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Acked, Ack: fabric.Handled})
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			go b.Handle(t.Context(), 1, replyAfter(t, 9*time.Second)) // longer than Leave waits
			start := func() <-chan error {
				defer time.Sleep(100 * time.Millisecond)
				return natstest.Go(func() error { return call(within(t, 20*time.Second), a) })
			}
			running, queued := start(), start()

			leave(t, b)
			began := time.Now()
			if err := <-queued; !errors.Is(err, fabric.ErrInboxFull) {
				t.Errorf("the queued call: %v, want ErrInboxFull", err)
			}
			err := <-running
			if took := time.Since(began); !errors.Is(err, fabric.ErrUnknownOutcome) || took < 200*time.Millisecond || took > 500*time.Millisecond {
				t.Errorf("the running call: %v after %v, want ErrUnknownOutcome after 200 to 500 ms", err, took)
			}
			if err := <-start(); !errors.Is(err, fabric.ErrNoPeer) {
				t.Errorf("a later call: %v, want ErrNoPeer", err)
			}
			time.Sleep(3 * time.Second) // the handler logs that its reply was not sent
		})
	}
}

func TestRequestOutlastsFailureOfItsReceiver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b")
		go b.Handle(t.Context(), 1, replyAfter(t, 20*time.Second))
		time.AfterFunc(time.Second, link.Sever)
		time.AfterFunc(18*time.Second, link.Heal)
		natstest.Must(a.Request(within(t, time.Minute), "b", nil))(t)
	})
}
