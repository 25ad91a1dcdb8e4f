package own_test

import (
	"context"
	"errors"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/internal/own"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestUnreadMessagesFailOnlyTheirSender(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		sender, node := f.Join("sender"), f.Join("node")
		natstest.Check(t, sender.SendMsg(t.Context(), &fabric.Message{To: "node", Mode: fabric.Reliable}))
		natstest.Check(t, sender.Flush(t.Context()))
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		_, _ = node.Receive(canceled) // as an adapter that has closed

		natstest.Check(t, own.Leave(t.Context(), node))

		if err := sender.Flush(t.Context()); !errors.Is(err, fabric.ErrInboxFull) {
			t.Errorf("Flush = %v, want ErrInboxFull", err)
		}
	})
}
