package natstest

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The functions of this file set up a test, as a plain client or an administrator would.

// succeed calls f with a timeout, and fails the test if it returns an error.
func succeed[T any](t testing.TB, what string, f func(context.Context) (T, error)) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), waitTimeout)
	defer cancel()
	v, err := f(ctx)
	if err != nil {
		t.Fatalf("natstest: %s: %v", what, err)
	}
	return v
}

// Publish publishes data, and does not wait for the server.
func Publish(t testing.TB, nc *nats.Conn, subject string, data []byte) {
	t.Helper()
	PublishMsg(t, nc, &nats.Msg{Subject: subject, Data: data})
}

// PublishMsg publishes m, and does not wait for the server.
func PublishMsg(t testing.TB, nc *nats.Conn, m *nats.Msg) {
	t.Helper()
	if err := nc.PublishMsg(m); err != nil {
		t.Fatalf("natstest: publish to %s: %v", m.Subject, err)
	}
}

// Flush returns when the server has read all that nc has sent.
func Flush(t testing.TB, nc *nats.Conn) {
	t.Helper()
	succeed(t, "flush", func(ctx context.Context) (any, error) { return nil, nc.FlushWithContext(ctx) })
}

// Subscribe returns when the server knows of the subscription.
func Subscribe(t testing.TB, nc *nats.Conn, subject string, f nats.MsgHandler) {
	t.Helper()
	if _, err := nc.Subscribe(subject, f); err != nil {
		t.Fatalf("natstest: subscribe to %s: %v", subject, err)
	}
	Flush(t, nc)
}

// Request returns when a reply has arrived.
func Request(t testing.TB, nc *nats.Conn, subject string, data []byte) {
	t.Helper()
	succeed(t, subject, func(ctx context.Context) (*nats.Msg, error) { return nc.RequestWithContext(ctx, subject, data) })
}

// Remove removes the record with that subject from its bucket, as `nats kv del` does.
func Remove(t testing.TB, nc *nats.Conn, subject string) {
	t.Helper()
	m := &nats.Msg{Subject: subject, Header: nats.Header{"KV-Operation": {"DEL"}}}
	succeed(t, "remove "+subject, func(ctx context.Context) (*nats.Msg, error) { return nc.RequestMsgWithContext(ctx, m) })
}

// JetStream returns a client of JetStream over nc.
func JetStream(t testing.TB, nc *nats.Conn) jetstream.JetStream {
	t.Helper()
	return succeed(t, "JetStream", func(context.Context) (jetstream.JetStream, error) { return jetstream.New(nc) })
}

// Stream returns a stream that exists.
func Stream(t testing.TB, js jetstream.JetStream, name string) jetstream.Stream {
	t.Helper()
	return succeed(t, "stream "+name, func(ctx context.Context) (jetstream.Stream, error) { return js.Stream(ctx, name) })
}

// CreateStream creates a stream.
func CreateStream(t testing.TB, js jetstream.JetStream, cfg jetstream.StreamConfig) jetstream.Stream {
	t.Helper()
	return succeed(t, "create "+cfg.Name, func(ctx context.Context) (jetstream.Stream, error) { return js.CreateStream(ctx, cfg) })
}

// UpdateStream changes the settings of a stream.
func UpdateStream(t testing.TB, js jetstream.JetStream, cfg jetstream.StreamConfig) {
	t.Helper()
	succeed(t, "update "+cfg.Name, func(ctx context.Context) (jetstream.Stream, error) { return js.UpdateStream(ctx, cfg) })
}

// DeleteStream deletes a stream.
//
// It first lets the server finish earlier deletions. The server renames the directory of a deleted stream and
// removes it in the background. If the previous stream of that name is not removed yet, the rename fails
// without an error, and the next stream of that name starts with the deleted messages. In fake time, even the
// shortest sleep lasts until the server has nothing left to do.
func DeleteStream(t testing.TB, js jetstream.JetStream, name string) {
	t.Helper()
	time.Sleep(time.Millisecond)
	succeed(t, "delete "+name, func(ctx context.Context) (any, error) { return nil, js.DeleteStream(ctx, name) })
}
