package fabric_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// stoppedReceiverCalls send a message to b, and return the error with which b rejects it.
var stoppedReceiverCalls = map[string]func(context.Context, *fabric.Node) error{
	"Gather": func(ctx context.Context, a *fabric.Node) (err error) {
		for _, failure := range a.Gather(ctx, fabric.Query{}, nil) {
			err = errors.Join(err, failure)
		}
		return err
	},
	"Request": func(ctx context.Context, a *fabric.Node) error {
		_, err := a.Request(ctx, "b", nil)
		return err
	},
	"Acked": func(ctx context.Context, a *fabric.Node) error {
		return a.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Acked})
	},
}

func TestRejectionAfterHandleSaysThatTheReceiverHasStopped(t *testing.T) {
	for name, call := range stoppedReceiverCalls {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := join(t, s, "a"), join(t, s, "b")
			_ = b.Handle(within(t, time.Second), 1, new(handledLog).handler(0))

			checkReceiverHasStopped(t, call(t.Context(), a))
		})
	}
}

func TestRejectionDuringLeaveSaysThatTheReceiverHasStopped(t *testing.T) {
	calls := map[string]func(context.Context, *fabric.Node) error{
		"Gather": stoppedReceiverCalls["Gather"],
		"Send": func(ctx context.Context, a *fabric.Node) error {
			return errors.Join(a.Send(ctx, "b", nil), a.Flush(ctx))
		},
	}
	for name, call := range calls {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			// A slow handler keeps b in Leave.
			a, b := join(t, s, "a"), join(t, s, "b")
			go b.Handle(t.Context(), 1, new(handledLog).handler(4*time.Second))
			time.Sleep(time.Second)
			natstest.Check(t, a.Send(t.Context(), "b", nil))
			time.Sleep(time.Second)
			left := natstest.Go(func() error { return b.Leave(t.Context()) })
			time.Sleep(time.Second)

			checkReceiverHasStopped(t, call(t.Context(), a))
			natstest.Check(t, <-left)
		})
	}
}

func checkReceiverHasStopped(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, fabric.ErrInboxFull) {
		t.Fatalf("got %v, want an error that matches ErrInboxFull, on which programs retry", err)
	}
	if text := err.Error(); strings.Contains(text, "full") || !strings.Contains(text, "stopped") {
		t.Errorf("got %q, want it to say that the receiver has stopped, and not that an inbox is full", text)
	}
}
