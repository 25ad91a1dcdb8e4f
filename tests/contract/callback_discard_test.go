package contract

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// runHandleWithOutput is runHandle for a group with an output. f handles only the key ada.
func runHandleWithOutput(ctx context.Context, node *fabric.Node, f workFunc) error {
	js := must(node.JetStream(ctx))
	defer js.Conn().Close()
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}}))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "OUT", Subjects: []string{"out.>"}, AllowAtomicPublish: true, AllowRollup: true}))
	must(js.Publish(ctx, "work.0.ada", nil, jetstream.WithMsgID("only")))

	c, err := consume.Join(ctx, node, consume.Config{
		Stream: "WORK", Group: "work", KeyToken: 3, PartitionToken: 2, Partitions: 1,
		Output: consume.Output{Stream: "OUT", Progress: "out.progress"},
	})
	if err != nil {
		return err
	}
	return c.Handle(ctx, func(ctx context.Context, m *consume.Message) error {
		if m.Key != "ada" {
			return nil
		}
		return f(ctx)
	})
}

// checkLateBatch stores a cursor as the late batch of a former owner would. The next batch of the
// node a is then refused, so its work is asked to finish, and starts again when it has returned.
func (c *callbackCell) checkLateBatch() {
	js := natstest.JetStream(c.t, c.server.Connect())
	time.Sleep(2 * time.Second)
	cursor := natstest.Must(natstest.Stream(c.t, js, "OUT").GetLastMsgForSubject(c.t.Context(), "out.progress.0"))(c.t)
	natstest.Must(js.Publish(c.t.Context(), cursor.Subject, cursor.Data))(c.t)

	natstest.Must(js.Publish(c.t.Context(), "work.0.bob", nil))(c.t)
	time.Sleep(2 * time.Second)

	c.checkRunning("after the late batch", true)
	c.finish(context.Canceled)
	natstest.AwaitWithin(c.t, 3*time.Second, "the next call", c.successor)
}
