package security

import (
	"context"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

var withStates = consume.Config{Stream: "ORDERS", Group: "g", KeyToken: 2, State: true}

// With the printed permissions an admin creates the stream, a member keeps states, an observer
// reads them, and nobody is refused anything.
func TestPermissionsStates(t *testing.T) {
	natstest.Medium(t)
	scope := fabric.Scope{Streams: []string{"ORDERS"}, States: []string{"g"}}
	for _, layout := range permission.Layouts {
		t.Run(string(layout), func(t *testing.T) {
			r, js := newSecuredFabricWithStreams(t, layout, map[fabric.PID]fabric.Scope{"root": scope, "c1": scope, "o1": {States: []string{"g"}}})
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
			natstest.Must(js.Publish(t.Context(), "orders.ada", nil))(t)
			ctx, stop := context.WithTimeout(t.Context(), nodetest.WaitTimeout)
			defer stop()
			natstest.Check(t, natstest.Must(consume.Join(ctx, r.Join("root"), withStates))(t).Leave(ctx))

			c := natstest.Must(consume.Join(ctx, r.Join("c1"), withStates))(t)
			done := natstest.Go(func() error {
				return c.HandleState(ctx, func(_ context.Context, _ *consume.Message, orders *int) error {
					*orders++
					return nil
				})
			})

			observer := r.Join("o1", func(cfg *fabric.Config) { cfg.Passive = true })
			nodetest.Until(t, func() error {
				orders, err := consume.ReadState[int](ctx, observer, withStates, "ada")
				return nodetest.ErrorUnless(orders == 1, "ReadState = %d, %v, want 1", orders, err)
			})
			if states, err := consume.ListStates[int](ctx, observer, withStates); err != nil || states["ada"] != 1 {
				t.Errorf("ListStates = %v, %v, want the state of ada", states, err)
			}
			stop()
			<-done
			nodetest.CheckNoViolations(t, r.Server)
		})
	}
}

func TestRestrictedMemberLearnsHowToGetItsStateStream(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		states []string
		want   string
	}{
		"it may not use the stream":    {nil, "--state g"},
		"it may not create the stream": {[]string{"g"}, "an admin creates it with: nats stream add fabstate_t_production_g"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, js := newSecuredFabricWithStreams(t, permission.Shared, map[fabric.PID]fabric.Scope{"c1": {Streams: []string{"ORDERS"}, States: tt.states}})
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})

			_, err := consume.Join(natstest.Within(t, nodetest.WaitTimeout), r.Join("c1"), withStates)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Join = %v, want an error with %q", err, tt.want)
			}
		})
	}
}
