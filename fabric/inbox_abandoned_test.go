package fabric_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestClosingNodeLogsUnhandledMessages(t *testing.T) {
	natstest.Medium(t)
	slow := handlerTaking(10 * time.Second)
	handle := func(ctx context.Context, n *fabric.Node) { n.Handle(ctx, 1, slow) }
	byKey := func(ctx context.Context, n *fabric.Node) { n.HandleByKey(ctx, 2, keyIsType, slow) }
	topic := func(ctx context.Context, n *fabric.Node) { n.HandleTopic(ctx, "news", 1, slow) }
	reliable := fabric.Message{To: "b", Mode: fabric.Reliable, Type: "k"}
	allButTheRunning := []string{"messages=4"}

	for name, row := range map[string]struct {
		receive       func(context.Context, *fabric.Node)
		message       fabric.Message
		cancel, drain bool
		want          []string
	}{
		"Leave":                {receive: handle, message: reliable, want: allButTheRunning},
		"Leave after a signal": {receive: handle, message: reliable, cancel: true, want: allButTheRunning},
		"Drain after a signal": {receive: handle, message: reliable, cancel: true, drain: true, want: allButTheRunning},
		"behind a key":         {receive: byKey, message: reliable, want: allButTheRunning},
		"a topic":              {receive: topic, message: fabric.Message{Topic: "news"}, want: allButTheRunning},
		"Drain":                {receive: handle, message: reliable, drain: true},
		"an unread inbox":      {receive: topic, message: reliable},
		"durable":              {receive: handle, message: fabric.Message{To: "b", Mode: fabric.Durable}},
		"durable behind a key": {receive: byKey, message: fabric.Message{To: "b", Mode: fabric.Durable, Type: "k"}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			capture, lines := captureLines(`level=INFO msg="closing with`)
			a, _, b := joinTwo(t, s, capture, func(c *fabric.Config) { c.Mailbox.On = row.message.Mode == fabric.Durable })
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go row.receive(ctx, b)
			time.Sleep(time.Second)
			for range 5 {
				mustSendMsg(t, t.Context(), a, new(row.message))
			}
			time.Sleep(time.Second)

			if row.cancel {
				cancel()
			}
			if row.drain {
				b.Drain(within(t, time.Minute))
			}
			natstest.Check(t, b.Leave(t.Context()))
			checkLineEndings(t, lines(), row.want...)
		})
	}
}
