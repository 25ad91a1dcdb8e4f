package tests

import (
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An account may have three streams, all in one tier. The mailboxes get theirs, even if a process without one joins first.
func TestMailInTiers(t *testing.T) {
	natstest.Slow(t)
	for tier, servers := range map[string]int{"R1": 1, "R3": 3} {
		t.Run(tier, func(t *testing.T) {
			t.Parallel()
			url, user := natstest.Hosted(t, servers, jwt.JetStreamTieredLimits{tier: {DiskStorage: 1 << 30, Streams: 3, Consumer: -1}})
			login := func(c *fabric.Config) { c.Lease, c.NATS = clusterLease, []nats.Option{user} }
			a := join(t, url, "a", login)
			b := join(t, url, "b", login, func(c *fabric.Config) { c.Mailbox.On = true })
			letter(t, a, b)
		})
	}
}
