//go:build unix

package main

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An operator runs the reset in a pod, and so inherits the PID of a process that still runs.
func TestConsumerResetSharesItsPID(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	natstest.CreateStream(t, natstest.JetStream(t, s.Connect()), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	pod := joinShop(t, s.URL(), "pod")
	c := natstest.Must(consume.Join(t.Context(), pod, consume.Config{Stream: "ORDERS", Group: "bills"}))(t)
	natstest.Check(t, c.Leave(t.Context()))

	startWithEnv(t, s.URL(), "consumer reset bills --from new --yes", "FABRIC_ID=pod").exits(exit.OK)
}
