package fabric_test

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestShortOutageIsLoggedOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		lines := make(chan string, 100) // more than are logged
		_, link := joinLink(t, s, "a", func(c *fabric.Config) {
			c.Control = c.NATS
			c.Logger = natstest.OnLog(func(r slog.Record) {
				if r.Level >= slog.LevelInfo && strings.Contains(r.Message, "connected") {
					lines <- r.Message
				}
			})
		})

		for outage := range 2 {
			link.Sever()
			time.Sleep(time.Second)
			link.Heal()
			time.Sleep(5 * time.Second)

			var got []string
			for len(lines) > 0 {
				got = append(got, <-lines)
			}
			if want := []string{"disconnected from NATS; retrying", "reconnected to NATS"}; !slices.Equal(got, want) {
				t.Errorf("outage %d is logged as %q, want %q", outage, got, want)
			}
		}
	})
}
