package conn

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// CheckBeforeRequest returns the error with which nats.go would refuse to send a request now,
// because nc is reconnecting, and its reconnect buffer is off or full.
//
// nats.go keeps the reply channel of such a request until the connection closes, so retries during
// an outage leak memory. Call this before a method of package jetstream that an outage can repeat.
func CheckBeforeRequest(ctx context.Context, nc *nats.Conn) error {
	if ctx.Err() != nil || !nc.IsReconnecting() {
		return nil // nats.go reports an ended context before it allocates anything
	}
	if buffered, err := nc.Buffered(); err == nil && buffered >= nc.Opts.ReconnectBufSize {
		return nats.ErrReconnectBufExceeded
	}
	return nil
}

// Request is nc.RequestWithContext without the leak that [CheckBeforeRequest] describes.
func Request(ctx context.Context, nc *nats.Conn, subject string, data []byte) (*nats.Msg, error) {
	return RequestMsg(ctx, nc, &nats.Msg{Subject: subject, Data: data})
}

// RequestMsg is [Request] for a message with headers.
func RequestMsg(ctx context.Context, nc *nats.Conn, m *nats.Msg) (*nats.Msg, error) {
	if err := CheckBeforeRequest(ctx, nc); err != nil {
		return nil, err
	}
	return nc.RequestMsgWithContext(ctx, m)
}

// GuardRequests returns a client whose methods Stream, CreateConsumer, DeleteConsumer and
// PublishMsg begin with [CheckBeforeRequest]. The handles that they return are not guarded.
func GuardRequests(js jetstream.JetStream) jetstream.JetStream { return guardedClient{JetStream: js} }

type guardedClient struct{ jetstream.JetStream }

func (c guardedClient) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if err := CheckBeforeRequest(ctx, c.Conn()); err != nil {
		return nil, err
	}
	return c.JetStream.Stream(ctx, name)
}

func (c guardedClient) CreateConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	if err := CheckBeforeRequest(ctx, c.Conn()); err != nil {
		return nil, err
	}
	return c.JetStream.CreateConsumer(ctx, stream, cfg)
}

func (c guardedClient) DeleteConsumer(ctx context.Context, stream, name string) error {
	if err := CheckBeforeRequest(ctx, c.Conn()); err != nil {
		return err
	}
	return c.JetStream.DeleteConsumer(ctx, stream, name)
}

func (c guardedClient) PublishMsg(ctx context.Context, m *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	if err := CheckBeforeRequest(ctx, c.Conn()); err != nil {
		return nil, err
	}
	return c.JetStream.PublishMsg(ctx, m, opts...)
}
