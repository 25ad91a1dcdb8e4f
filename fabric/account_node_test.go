package fabric_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// If the bucket is in another account than the messages, Tap shows the traffic of both.
func TestTapOfTwoAccounts(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) {
			store := o.StoreDir
			if err := o.ProcessConfigString(`accounts {
				MESSAGES: {users: [{user: m, password: p}]}
				BUCKET: {jetstream: enabled, users: [{user: b, password: p}]}
			}`); err != nil {
				t.Fatal(err)
			}
			o.StoreDir, o.JetStream = store, true
		})
		s.Restart()
		n := join(t, s, "a", func(c *fabric.Config) {
			c.Control = append(s.Link().Options(), nats.UserInfo("b", "p"))
			c.NATS = append(c.NATS, nats.UserInfo("m", "p"))
		})
		ctx := within(t, time.Minute)
		time.AfterFunc(time.Second, func() {
			if err := n.Broadcast(ctx, nil); err != nil {
				t.Error(err)
			}
		})
		seen := map[string]bool{}
		for m, err := range n.Tap(ctx) {
			if err != nil {
				t.Errorf("Tap has seen only %v: %v", seen, err)
				return
			}
			if seen[m.Class] = true; len(seen) == 2 {
				break
			}
		}
		if !seen["kv"] || !seen["b"] {
			t.Errorf("Tap has seen %v, want kv and b", seen)
		}
	})
}
