package main

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Bulk deletion must not make any work run a second time.
func TestPruneKeepsWhatPreventsRepeatedWork(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	shop, node := inShop(t, s.URL()), joinShop(t, s.URL(), "web-1")
	for name, period := range map[string]time.Duration{"quarterly": 90 * 24 * time.Hour, "retired": time.Nanosecond} {
		e := natstest.Must(election.New(node, election.Config{Name: name}))(t)
		natstest.Must(e.Once(t.Context(), period, func(context.Context, *election.Term) error { return nil }))(t)
	}
	natstest.CreateStream(t, natstest.JetStream(t, s.Connect()), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2}))(t)
	natstest.Check(t, node.Leave(t.Context()))

	shop(exit.OK, "fabric prune --older-than 1ns --dry-run -o ndjson").stdout(`"elections":["retired"],"groups":[]`)
	shop(exit.OK, "fabric prune --older-than 1ns --yes").stdout("deleted election retired").stderr("bills", "fabric-node consumer delete")
	shop(exit.OK, "job list").stdout("quarterly").nowhere("retired")
	shop(exit.OK, "consumer list").stdout("bills")
}
