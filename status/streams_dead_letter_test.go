package status_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func TestFullDeadLetterStreamIsNamed(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		js := natstest.JetStream(t, nc)
		natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
		parked := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "PARKED", Subjects: []string{"dead.>"}, MaxMsgs: 1, Discard: jetstream.DiscardNew})
		natstest.Request(t, nc, "dead.old", nil)

		cfg := consume.Config{Stream: "ORDERS", Group: "g", DeadLetter: "PARKED"}
		c := natstest.Must(consume.Join(t.Context(), join(t, s.Link(), "a"), cfg))(t)
		ended := natstest.Go(func() error {
			return c.Handle(t.Context(), func(context.Context, *consume.Message) error { return consume.ErrPermanent })
		})
		t.Cleanup(func() { <-ended })
		natstest.Request(t, nc, "orders.ada", nil)
		problemsAfter := func(d time.Duration) string {
			time.Sleep(d)
			return text(t, natstest.Must(status.Read(t.Context(), status.Config{Conn: nc, Cluster: "shop"}))(t).Problems)
		}

		got := problemsAfter(70 * time.Second)
		if !strings.Contains(got, "PARKED") || !strings.Contains(got, "maximum messages") || strings.Contains(got, "consumer skip") {
			t.Errorf("got %s, want the stream and its limit, and no advice to skip", got)
		}
		natstest.Check(t, parked.Purge(t.Context()))
		if got := problemsAfter(10 * time.Second); strings.Contains(got, "consumer_failing") {
			t.Errorf("with space in the stream, got %s", got)
		}
	})
}
