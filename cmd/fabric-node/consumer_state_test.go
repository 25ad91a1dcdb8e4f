package main

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const billingStates = "fabstate_shop_production_billing"

// A stateShop is the fabric shop in fake time, with the streams ORDERS and BILLS.
type stateShop struct {
	t      *testing.T
	server *natstest.Server
	js     jetstream.JetStream
	run    lineRunner
	paused atomic.Bool // the handler postpones its messages
}

func withStateShop(t *testing.T, f func(t *testing.T, shop *stateShop)) {
	withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, run lineRunner) {
		shop := &stateShop{t: t, server: s, js: natstest.JetStream(t, s.Connect()), run: run}
		natstest.CreateStream(t, shop.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
		natstest.CreateStream(t, shop.js, jetstream.StreamConfig{
			Name: "BILLS", Subjects: []string{"bills.>"}, AllowAtomicPublish: true, AllowRollup: true, AllowMsgTTL: true,
		})
		f(t, shop)
	})
}

// count runs a member that counts the orders of each customer, until stop is called.
func (shop *stateShop) count(group string, output consume.Output) (stop func()) {
	t := shop.t
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
		Cluster: "shop", NATS: shop.server.Link().Options(), Logger: slog.New(slog.DiscardHandler),
	}))(t)
	c := natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: group, KeyToken: 2, State: true, Output: output}))(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := natstest.Go(func() error {
		return c.HandleState(ctx, func(_ context.Context, _ *consume.Message, total *struct{ Orders int }) error {
			if shop.paused.Load() {
				return consume.Postpone(time.Hour)
			}
			total.Orders++
			return nil
		})
	})
	return func() {
		time.Sleep(time.Second)
		cancel()
		<-done
		natstest.Check(t, node.Leave(t.Context()))
	}
}

func (shop *stateShop) order(customers ...string) {
	for _, customer := range customers {
		natstest.Must(shop.js.Publish(shop.t.Context(), "orders."+customer, nil))(shop.t)
	}
	time.Sleep(time.Second)
}

// expect runs a command line, and checks that stdout and stderr together have each text.
func (shop *stateShop) expect(code int, line string, texts ...string) {
	shop.t.Helper()
	var stdout strings.Builder
	stderr := shop.run(code, line, &stdout)
	for _, text := range texts {
		if got := stdout.String() + stderr; !strings.Contains(got, text) {
			shop.t.Errorf("%s printed %q, want it to have %q", line, got, text)
		}
	}
}

func (shop *stateShop) hasStream(name string) bool {
	_, err := shop.js.Stream(shop.t.Context(), name)
	return !errors.Is(err, jetstream.ErrStreamNotFound)
}

func TestConsumerState(t *testing.T) {
	natstest.Medium(t)
	withStateShop(t, func(t *testing.T, shop *stateShop) {
		stop := shop.count("billing", consume.Output{})
		shop.expect(exit.OK, "consumer state billing -o ndjson", `"states":[]`)
		shop.order("bob", "ada", "ada", "\x1bred")

		shop.paused.Store(true)
		shop.order("ada")
		shop.paused.Store(false)
		shop.expect(exit.OK, "consumer retry billing --key ada -o ndjson", `"key":"ada"`)
		shop.expect(exit.Usage, "consumer retry billing 1 --key ada", "name either")
		stop()

		shop.expect(exit.OK, "consumer state billing ada -o ndjson", `{"Orders":3}`)
		shop.expect(exit.NotFound, "consumer state billing eve", "has no state")
		shop.expect(exit.Usage, "consumer state billing ada.king", "ends at its first dot")
		shop.expect(exit.Usage, "consumer retry billing --key ada.king", "ends at its first dot")
		shop.expect(exit.OK, "consumer state billing -o table", `\u001bred`, `{"Orders":3}`)
		shop.expect(exit.OK, "consumer state billing -o ndjson", `{"key":"ada","state":{"Orders":3}},{"key":"bob",`)
		shop.expect(exit.OK, "consumer show billing -o table", "3 keys, 36 bytes")
		shop.expect(exit.OK, "consumer show billing -o ndjson", `"states":{"keys":3,"bytes":36}`)
		shop.expect(exit.Usage, "consumer reset billing --from start --yes", "nats stream purge "+billingStates)
		shop.expect(exit.Usage, "consumer reset billing --from 3 --yes", "would lack the 2 messages")
	})
}

func TestConsumerDeleteNamesTheStates(t *testing.T) {
	natstest.Medium(t)
	withStateShop(t, func(t *testing.T, shop *stateShop) {
		shop.order("ada")
		shop.count("billing", consume.Output{})()
		shop.expect(exit.OK, "consumer delete billing --yes", "the states remain in stream "+billingStates)

		shop.count("billing", consume.Output{})()
		shop.expect(exit.OK, "consumer delete billing --states --dry-run")
		shop.expect(exit.OK, "consumer state billing ada -o ndjson", `{"Orders":1}`)
		shop.expect(exit.OK, "consumer delete billing --states --yes")
		if shop.hasStream(billingStates) {
			t.Error("--states has left the group's own stream")
		}

		// In a stream of the user, only the states are deleted.
		natstest.Must(shop.js.Publish(t.Context(), "bills.ada", nil))(t)
		shop.count("billing", consume.Output{Stream: "BILLS", Progress: "bills.progress"})()
		shop.expect(exit.OK, "consumer delete billing --states --yes")
		if got := natstest.Stream(t, shop.js, "BILLS").CachedInfo().State.Msgs; got != 1 {
			t.Errorf("BILLS has %d messages, want only the bill", got)
		}
	})
}

func TestFabricDeleteNamesTheStates(t *testing.T) {
	natstest.Medium(t)
	withStateShop(t, func(t *testing.T, shop *stateShop) {
		const otherEnv = "fabstate_shop_staging_billing"
		natstest.CreateStream(t, shop.js, jetstream.StreamConfig{Name: otherEnv, Subjects: []string{"fabstate.shop_staging.billing.>"}})

		shop.count("billing", consume.Output{})()
		shop.expect(exit.OK, "fabric delete --yes -o ndjson", "nats stream rm "+billingStates, `"states_left":["`+billingStates+`"]`)
		if !shop.hasStream(billingStates) {
			t.Error("the states are deleted without --states")
		}

		// The fabric no longer knows the group billing.
		shop.count("mails", consume.Output{Stream: "BILLS", Progress: "bills.progress"})()
		shop.expect(exit.OK, "fabric delete --states --yes")
		for name, want := range map[string]bool{billingStates: false, otherEnv: true, "BILLS": true} {
			if got := shop.hasStream(name); got != want {
				t.Errorf("stream %s exists: %t, want %t", name, got, want)
			}
		}
	})
}
