package fabric

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// TestPartsGrow: after the first large message, parts are as large as the server takes, and a message that fits is
// published whole. They stay small on a narrow link, for a receiver with little memory, and while a request waits.
func TestPartsGrow(t *testing.T) {
	for _, c := range []struct {
		name       string
		size, rate int
		inbox      int64
		asks       bool
		publishes  int
	}{
		{name: "whole", size: 900e3, publishes: 1},
		{name: "large parts", size: 3e6, publishes: 3},
		{name: "narrow", size: 900e3, rate: 2e6, publishes: 4},
		{name: "small inbox", size: 900e3, inbox: 2 << 20, publishes: 4},
		{name: "a request waits", size: 900e3, asks: true, publishes: 4},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Rate(c.rate)
			nc := s.Connect(nats.InProcessServer(link))
			a := startNode(t, s.Connect(), "a", nil, nil)
			b := startNode(t, nc, "b", nil, func(cfg *courierConfig) { cfg.inbox.Bytes = c.inbox })
			ctx, data := deadline(t), make([]byte, c.size)
			if c.asks {
				go func() { _, _ = a.Request(ctx, "b", nil) }()
				receive(t, b)
			}
			seen := natstest.Must(s.Connect().SubscribeSync("fab.c1.test.u.b.a"))(t)
			synctest.Wait()
			publishes, rnd := 0, rand.NewChaCha8([32]byte{})
			for range 3 {
				rnd.Read(data)
				mustReliable(t, ctx, a, "b", data)
				if !bytes.Equal(receive(t, b).Data, data) {
					t.Fatal("something else has arrived")
				}
				publishes = 0
				for m, err := seen.NextMsg(time.Second); err == nil; m, err = seen.NextMsg(time.Millisecond) {
					if len(m.Data) > wire.MaxPart/4 {
						publishes++
					}
				}
			}
			if publishes != c.publishes {
				t.Errorf("the third message took %d publishes, want %d", publishes, c.publishes)
			}
		})
	}
}

// Large messages that are published whole may fill the inbox, as those in parts may. They do not count for the window.
func TestWholeMessagesFillTheInbox(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := startNode(t, s.Connect(), "a", nil, nil), startNode(t, s.Connect(), "b", nil, nil)
		ctx, data := deadline(t), make([]byte, 500<<10)
		for range 2 { // the second round needs the memory of the first
			for i := range 80 {
				if err := reliable(ctx, a, "b", data); err != nil {
					t.Fatalf("message %d: %v", i, err)
				}
				time.Sleep(time.Millisecond)
			}
			for range 80 {
				receive(t, b)
			}
		}
	})
}
