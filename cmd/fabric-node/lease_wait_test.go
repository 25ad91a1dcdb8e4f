package main

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The command has the default lease, and must still outlast the longer one of a crashed member.
func TestConsumerDeleteOutlastsTheLeaseOfACrashedMember(t *testing.T) {
	natstest.Medium(t)
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, shop lineRunner) {
		js := natstest.JetStream(t, s.Connect())
		natstest.Must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}))(t)
		natstest.Must(js.Publish(t.Context(), "orders.1", nil))(t)

		link := s.Link()
		cfg := fabric.Config{Cluster: "shop", PID: "a", Lease: time.Minute, URL: "nats://127.0.0.1:1", NATS: link.Options()}
		node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
		defer node.Leave(natstest.Within(t, time.Hour))
		c := natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2}))(t)
		go c.Handle(t.Context(), func(context.Context, *consume.Message) error { return nil })
		time.Sleep(10 * time.Second)
		link.Cut()
		time.Sleep(cfg.Lease + 5*time.Second)

		shop(exit.OK, "consumer delete bills --yes", io.Discard)
	})
}
