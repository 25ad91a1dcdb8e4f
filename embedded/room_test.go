package embedded_test

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Streams keep all their messages if the disk has less room than when they were made.
func TestStoreWithLessRoom(t *testing.T) {
	dir := t.TempDir()
	begin := func(room int64) (*embedded.Server, jetstream.JetStream) {
		srv := start(t, embedded.Config{StoreDir: dir, Options: func(o *server.Options) { o.JetStreamMaxStore = room }})
		return srv, natstest.JetStream(t, connect(t, srv))
	}
	srv, js := begin(1 << 30)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, MaxBytes: 256 << 20})
	natstest.Must(js.Publish(t.Context(), "s", []byte("1")))(t)
	shutdown(t, srv)
	_, js = begin(8 << 20)
	retry(t, "Publish", 5*time.Second, func(ctx context.Context) error {
		ack, err := js.Publish(ctx, "s", []byte("2"))
		if err == nil && ack.Sequence != 2 {
			t.Errorf("the second message has the sequence %d", ack.Sequence)
		}
		return err
	})
}
