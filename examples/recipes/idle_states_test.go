package recipes

import (
	"context"
	"encoding/json/jsontext"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

type visitor struct {
	Visits  int
	Active  time.Time
	Unknown jsontext.Value `json:",embed"`
}

const maxIdle = 90 * 24 * time.Hour

// countVisit handles visits.<user>.page and visits.<user>.expire.
func countVisit(_ context.Context, m *consume.Message, v *visitor) error {
	switch {
	case !strings.HasSuffix(m.Subject, ".expire"):
		v.Visits++
		v.Active = m.Time
	case m.Time.Sub(v.Active) > maxIdle: // the user may have come back since the list was read
		*v = visitor{}
	}
	return nil
}

func expireIdleVisitors(ctx context.Context, node *fabric.Node, js jetstream.JetStream) error {
	visitors, err := consume.ListStates[visitor](ctx, node, consume.Config{Group: "visits"})
	if err != nil {
		return err
	}
	for user, v := range visitors {
		if time.Since(v.Active) <= maxIdle {
			continue
		}
		if _, err := js.Publish(ctx, "visits."+user+".expire", nil); err != nil {
			return err
		}
	}
	return nil
}

func TestExpireIdleVisitors(t *testing.T) {
	natstest.Medium(t)
	fabrictest.FakeTime(t, func(t *testing.T) {
		s := newShop(t)
		s.createStream("VISITS", "visits.>")
		group := consume.Config{Stream: "VISITS", Group: "visits", KeyToken: 2, State: true}
		visit := func(user string) { natstest.Must(s.js.Publish(t.Context(), "visits."+user+".page", nil))(t) }
		handleWithAge := func(age time.Duration) {
			s.runFor(time.Second, func(ctx context.Context) error {
				c := natstest.Must(consume.Join(ctx, s.node, group))(t)
				return c.HandleState(ctx, func(ctx context.Context, m *consume.Message, v *visitor) error {
					aged := *m
					aged.Time = m.Time.Add(-age)
					return countVisit(ctx, &aged, v)
				})
			})
		}
		visit("idle")
		visit("returning")
		handleWithAge(maxIdle + time.Hour)
		visit("active")
		handleWithAge(0)

		// The group is behind, so both runs of the job take the returning user for idle.
		visit("returning")
		for range 2 {
			check(t, expireIdleVisitors(t.Context(), s.node, s.js))
		}
		handleWithAge(0)

		got := natstest.Must(consume.ListStates[visitor](t.Context(), s.node, group))(t)
		if len(got) != 2 || got["returning"].Visits != 2 || got["active"].Visits != 1 {
			t.Errorf("the states are %+v, want two visits of the returning user and one of the active user", got)
		}
	})
}
