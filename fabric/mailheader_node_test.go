package fabric_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestMailHeaders: durable messages have headers up to what JetStream stores, also as dead letters.
func TestMailHeaders(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", func(c *fabric.Config) { c.Meta = map[string]string{"k": "x\xff"} })
		b := join(t, s, "b", mailbox, func(c *fabric.Config) { c.Mailbox.Attempts = 1 })
		await(t, b, "a", "b")
		if got := b.View().Members[0].Meta["k"]; got != "x\uFFFD" {
			t.Errorf("Meta arrives as %q", got)
		}
		send := func(size int) error {
			h := nats.Header{"baggage": {strings.Repeat("x", size)}}
			return a.SendMsg(within(t, time.Minute), &fabric.Message{To: "b", Mode: fabric.Durable, Header: h})
		}
		began := time.Now()
		if err := send(70_000); !errors.Is(err, fabric.ErrTooLarge) || errors.Is(err, fabric.ErrUnknownOutcome) || time.Since(began) > time.Second {
			t.Errorf("70 kB of headers: %v after %v", err, time.Since(began))
		}
		natstest.Check(t, send(64_900))
		m := next(t, b)
		if len(m.Header.Get("baggage")) != 64_900 {
			t.Errorf("%d bytes arrived", len(m.Header.Get("baggage")))
		}
		done(t, m, errors.New("cannot be handled: "+strings.Repeat("y", 2000)))
		awaitLetters(t, a, 1)
	})
}
