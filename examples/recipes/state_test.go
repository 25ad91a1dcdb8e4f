package recipes

import (
	"context"
	"encoding/json/jsontext"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

type account struct {
	Cents   int
	Unknown jsontext.Value `json:",embed"` // keeps the fields that a later release adds
}

func keepAccounts(ctx context.Context, node *fabric.Node) error {
	c, err := consume.Join(ctx, node, consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2, State: true})
	if err != nil {
		return err
	}
	return c.HandleState(ctx, func(ctx context.Context, m *consume.Message, a *account) error {
		a.Cents += price(m.Data)
		return nil
	})
}

func TestKeepAccounts(t *testing.T) {
	natstest.Medium(t)
	fabrictest.FakeTime(t, func(t *testing.T) {
		s := newShop(t)
		s.createStream("ORDERS", "orders.>")
		for _, item := range []string{"apple", "pear"} {
			s.publish(item)
			s.runFor(time.Second, func(ctx context.Context) error { return keepAccounts(ctx, s.node) })
		}

		got, err := consume.ReadState[account](t.Context(), s.node, consume.Config{Group: "billing"}, "ada")
		if want := price([]byte("apple")) + price([]byte("pear")); err != nil || got.Cents != want {
			t.Errorf("ReadState = %+v, %v, want %d cents", got, err, want)
		}
	})
}
