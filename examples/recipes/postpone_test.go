package recipes

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func billUnlessPaused(ctx context.Context, node *fabric.Node, isPaused func(customer string) bool, bill func(context.Context, []byte) error) error {
	c, err := consume.Join(ctx, node, consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2, Attempts: 1})
	if err != nil {
		return err
	}
	return c.Handle(ctx, func(ctx context.Context, m *consume.Message) error {
		if isPaused(m.Key) {
			return consume.Postpone(time.Minute)
		}
		return bill(ctx, m.Data)
	})
}

// The orders of a paused customer outlast the pause and a restart, although they have one attempt.
func TestBillUnlessPaused(t *testing.T) {
	natstest.Medium(t)
	fabrictest.FakeTime(t, func(t *testing.T) {
		s := newShop(t)
		s.createStream("ORDERS", "orders.>")
		pauseEnd := time.Now().Add(30 * time.Second)
		program := func(ctx context.Context) error {
			return billUnlessPaused(ctx, s.node, func(string) bool { return time.Now().Before(pauseEnd) }, s.bill)
		}

		s.publish("apple", "pear")
		s.runFor(50*time.Second, program)
		s.expectBilled()

		s.runFor(15*time.Second, program)
		s.expectBilled("apple", "pear")
	})
}
