package fabric

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/outage"
)

// A streamClient is the client of [Node.JetStream]. It tells the outage monitor when a message is
// not acknowledged in time, so that a job which fails for that reason is resumed. The error of
// nats.go does not show where it comes from, and stays as it is.
type streamClient struct {
	jetstream.JetStream
	outage *outage.Monitor
}

func (c streamClient) Publish(ctx context.Context, subject string, data []byte, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	return c.PublishMsg(ctx, &nats.Msg{Subject: subject, Data: data}, opts...)
}

func (c streamClient) PublishMsg(ctx context.Context, m *nats.Msg, opts ...jetstream.PublishOpt) (_ *jetstream.PubAck, err error) {
	defer c.outage.NoteTimeout(time.Now(), &err)

	return c.JetStream.PublishMsg(ctx, m, opts...)
}
