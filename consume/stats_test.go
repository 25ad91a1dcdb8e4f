package consume

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A new group cannot tell an old gap from a loss in its first backlog, so it counts both.
func TestNewGroupCountsOlderGapsAsLost(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		for _, key := range []string{"purged", "kept", "purged", "purged", "kept"} {
			natstest.Must(b.js.Publish(t.Context(), "orders."+key, nil))(t)
		}
		natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").Purge(t.Context(), jetstream.WithPurgeSubject("orders.purged")))

		member := b.join("a", Config{}, ignoreMessage)
		natstest.Eventually(t, "two handled messages", func() bool { return member.Stats().Handled == 2 })

		// The first purged message was at the front of the stream.
		if got := member.Stats().Lost; got != 2 {
			t.Errorf("Lost = %d, want 2", got)
		}
	})
}
