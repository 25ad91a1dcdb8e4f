package tests

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// sharedEvents is the server configuration that docs/balancing.md gives for external servers.
const sharedEvents = `
accounts {
  SYS:  { users: [{user: sys, password: x}],
          exports: [{stream: "$SYS.ACCOUNT.*.DISCONNECT", accounts: [SHOP]}] }
  SHOP: { jetstream: enabled, users: [{user: shop, password: x}],
          imports: [{stream: {account: SYS, subject: "$SYS.ACCOUNT.*.DISCONNECT"}}] }
}
system_account: SYS
`

// TestDisconnectsOfAnotherServer checks that disconnect events reach a user of the system account, and also
// the fabric's own user if its account imports them.
func TestDisconnectsOfAnotherServer(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t, nodetest.WithServerConfig(t, sharedEvents))
	const lease = 40 * time.Second
	own := func(c *fabric.Config) { c.Lease, c.NATS = lease, []nats.Option{nats.UserInfo("shop", "x")} }
	for _, user := range []string{"sys", "shop"} {
		t.Run(user, func(t *testing.T) {
			system := natstest.Dial(t, s.URL(), nats.UserInfo(user, "x"))
			env := func(c *fabric.Config) { c.Env = user }
			a := nodetest.Join(t, s.URL(), "a", own, env, func(c *fabric.Config) { c.System = system })
			// The node's connection is somebody else's to close: as a crash does.
			nc := natstest.Dial(t, s.URL(), nats.UserInfo("shop", "x"), nats.Name("natsfabric t/"+user+" v"), nats.ReconnectBufSize(-1))
			v := nodetest.Join(t, "", "v", env, func(c *fabric.Config) { c.Lease, c.Conn = lease, nc })
			for c, err := range a.Changes(natstest.Within(t, nodetest.WaitTimeout)) {
				switch {
				case err != nil:
					t.Fatal(err)
				case c.Kind == fabric.Joined && c.Member.PID == "v":
					nc.Close()
				case c.Kind == fabric.Failed && c.Reason == fabric.ConnClosed:
					<-v.Context().Done()
					return
				case c.Kind == fabric.Failed:
					t.Fatalf("%s failed by %q, want %q", c.Member.PID, c.Reason, fabric.ConnClosed)
				}
			}
		})
	}
}
