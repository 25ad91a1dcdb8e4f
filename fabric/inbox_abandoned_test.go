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
	slow := handlerTaking(time.Minute)
	handle := func(ctx context.Context, n *fabric.Node) { n.Handle(ctx, 1, slow) }
	byKey := func(ctx context.Context, n *fabric.Node) { n.HandleByKey(ctx, 2, keyIsType, slow) }
	topic := func(ctx context.Context, n *fabric.Node) { n.HandleTopic(ctx, "news", 1, slow) }
	receiveOne := func(ctx context.Context, n *fabric.Node) { n.Receive(ctx) }
	fast := fabric.Message{To: "b", Type: "k", Mode: fabric.Fast}
	reliable := fabric.Message{To: "b", Mode: fabric.Reliable}
	allButTheFirst := []string{"messages=4"}

	for name, row := range map[string]struct {
		receive             func(context.Context, *fabric.Node)
		message             fabric.Message
		cancel, drain, warn bool
		want                []string
	}{
		"Leave":                {receive: handle, message: fast, want: allButTheFirst},
		"Leave after a signal": {receive: handle, message: fast, cancel: true, want: allButTheFirst},
		"Drain after a signal": {receive: handle, message: fast, cancel: true, drain: true, want: allButTheFirst},
		"behind a key":         {receive: byKey, message: fast, want: allButTheFirst},
		"a topic":              {receive: topic, message: fabric.Message{Topic: "news"}, want: allButTheFirst},
		"Drain":                {receive: handle, message: reliable, drain: true},
		"an unread inbox":      {receive: topic, message: fast},
		"left for Receive":     {receive: receiveOne, message: reliable, warn: true, want: allButTheFirst},
		"durable":              {receive: handle, message: fabric.Message{To: "b", Mode: fabric.Durable}},
		"durable behind a key": {receive: byKey, message: fabric.Message{To: "b", Mode: fabric.Durable, Type: "k"}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			level := "INFO"
			if row.warn {
				level = "WARN"
			}
			capture, lines := captureLines("level=" + level + ` msg="closing with`)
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
				b.Drain(within(t, time.Hour))
			}
			natstest.Check(t, b.Leave(t.Context()))
			checkLineEndings(t, lines(), row.want...)
		})
	}
}
