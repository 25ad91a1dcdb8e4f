package embedded_test

import (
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
	if _, err := js.Publish(t.Context(), "s", []byte("1")); err != nil {
		t.Fatal(err)
	}
	shutdown(t, srv)
	_, js = begin(8 << 20)
	deadline := time.Now().Add(formation)
	for {
		ack, err := js.Publish(t.Context(), "s", []byte("2"))
		if err == nil && ack.Sequence == 2 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("Publish = %v, %v", ack, err)
		}
	}
}
