package fabric_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestWebsocketBurst: a server puts all that waits for a client into one frame of a websocket, and
// compressed it may be anything. Nothing of it is dropped.
func TestWebsocketBurst(t *testing.T) {
	const count = 50_000
	for _, compression := range []bool{false, true} {
		s := fabric.StartServer(t, &server.Options{
			JetStream: true, StoreDir: t.TempDir(),
			Websocket: server.WebsocketOpts{Host: "127.0.0.1", Port: -1, NoTLS: true, Compression: compression},
		})
		n := joinAt(t, fabric.Config{PID: "b", URL: s.WebsocketURL(), NATS: []nats.Option{nats.Compression(compression)}})
		plain := natstest.Dial(t, s.ClientURL())
		for range count {
			natstest.Publish(t, plain, "fab.c.production.u.b.ext", nil)
		}
		ctx := within(t, time.Minute)
		for i := range count {
			if _, err := n.Receive(ctx); err != nil {
				t.Fatalf("compression %v: %d of %d received: %v; %+v", compression, i, count, err, n.Stats())
			}
		}
	}
}
