package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestBurstWaits: a receiver that pauses for a moment loses nothing of a burst that its inbox cannot hold.
func TestBurstWaits(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const room, burst = 1000, 1500
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Messages = room })
		ctx := within(t, time.Minute)
		for range 10 {
			for range burst {
				mustSend(t, ctx, a, "b", []byte("x"))
			}
			time.Sleep(200 * time.Millisecond)
			for range burst {
				if _, err := b.Receive(within(t, time.Second)); err != nil {
					t.Fatalf("%v; %+v", err, b.Stats())
				}
			}
		}
		mustFlush(t, ctx, a)
	})
}

// TestBurstWaitsBriefly: a process that receives nothing has what does not fit refused, and its own
// requests are answered.
func TestBurstWaitsBriefly(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const room, burst = 1000, 5000
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Messages = room })
		ctx := t.Context()
		go a.Handle(ctx, 1, accept)
		for range 3 {
			for range burst {
				mustFast(t, ctx, a, "b", []byte("x"))
			}
			began := time.Now()
			if _, err := b.Request(within(t, time.Minute), "a", nil); err != nil || time.Since(began) > 300*time.Millisecond {
				t.Errorf("a request of the process that is slow: %v after %v", err, time.Since(began))
			}
			time.Sleep(300*time.Millisecond - time.Since(began))
			if err := a.Flush(within(t, time.Minute)); !errors.Is(err, fabric.ErrInboxFull) {
				t.Error("after 300 ms the sender is not told that the inbox is full")
			}
		}
		if st := b.Stats(); st.Received != room || st.Rejected != 3*burst-room {
			t.Errorf("%+v, want %d received and the others rejected", st, room)
		}
	})
}

// TestWebsocketBurst: a server puts all that waits for a client into one frame of a websocket, and
// compressed it may be anything. Nothing of it is dropped.
func TestWebsocketBurst(t *testing.T) {
	natstest.Medium(t)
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
