package fabric_test

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A connection that closes with an unsubscribe in flight can cut the other members of its server
// off from broadcasts and views: see conn.FlushUnsubscribes.
func TestLeaveWaitsForItsUnsubscribes(t *testing.T) {
	for name, tt := range map[string]struct{ borrowed, expired bool }{
		"its own connection":         {},
		"a borrowed connection":      {borrowed: true},
		"a deadline that has passed": {expired: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Delay(10 * time.Millisecond)
			watch := &natstest.UnsubscribeWatch{Server: link}
			options := append(natstest.FastOptions(), nats.InProcessServer(watch))
			cfg := fabric.Config{Cluster: "c", PID: "a", NATS: options}
			if tt.borrowed {
				cfg.NATS = nil
				cfg.Conn = natstest.Must(nats.Connect("", options...))(t)
				defer cfg.Conn.Close()
			}
			node := natstest.Must(fabric.Join(t.Context(), cfg))(t)

			ctx := t.Context()
			if tt.expired {
				var cancel context.CancelFunc
				ctx, cancel = context.WithDeadline(ctx, time.Now())
				defer cancel()
			}
			natstest.Check(t, node.Leave(ctx))

			if !watch.Confirmed() {
				t.Error("Leave has returned before the server confirmed the node's unsubscribes")
			}
		})
	}
}
