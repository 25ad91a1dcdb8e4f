package fabric

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestUndeliverableWarning(t *testing.T) {
	tests := []struct {
		name            string
		onUndeliverable func(Undeliverable)
		want            int32
	}{
		{"without a callback", nil, 3},
		{"with a callback", func(Undeliverable) {}, 0},
	}
	for _, test := range tests {
		natstest.RunBubble(t, test.name, func(t *testing.T, s *natstest.Server) {
			var warnings atomic.Int32
			a := startNode(t, s.Connect(), "a", nil, func(c *transportConfig) {
				c.onUndeliverable = test.onUndeliverable
				c.logger = natstest.OnLog(func(r slog.Record) {
					if r.Level == slog.LevelWarn {
						warnings.Add(1)
					}
				})
			})
			for range 25 {
				mustSend(t, t.Context(), a, "gone", nil)
				time.Sleep(time.Second)
			}
			if got := warnings.Load(); got != test.want {
				t.Errorf("%d warnings in 25 s, want %d", got, test.want)
			}
		})
	}
}
