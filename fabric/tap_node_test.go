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

// TestOverflowOfTap: a node logs that one of its own subscriptions overflowed, even one that also a tap could have. It
// logs nothing if a tap is not read in time.
func TestOverflowOfTap(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		logged := make(chan string, 100)
		n := join(t, s, "a", func(c *fabric.Config) { c.Logger = linesWith(logged, "overflowed") })
		missed := make(chan uint64)
		go func() {
			for tr := range n.Tap(t.Context(), "g") {
				time.Sleep(time.Second) // in fake time: all the others come meanwhile
				if tr.Missed > 0 {
					missed <- tr.Missed
					return
				}
			}
		}()
		time.Sleep(time.Second)
		plain := s.Connect()
		for range 10_000 {
			natstest.Publish(t, plain, "fab.c.production.g.t.x", nil)
		}
		if <-missed == 0 || len(logged) > 0 {
			t.Errorf("a slow tap was logged %d times, want never", len(logged))
		}
		nc := n.Host().Messages
		nc.Opts.AsyncErrorCB(nc, &nats.Subscription{Subject: "fab.c.production.b.*"}, nats.ErrSlowConsumer)
		if len(logged) != 1 {
			t.Errorf("an overflow of the node's own subscription was logged %d times, want once", len(logged))
		}
	})
}
