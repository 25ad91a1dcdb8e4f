package fabric_test

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A hub and its leaf node both have JetStream. A process at the leaf that names no domain must not become the first
// member of a second bucket, whether that bucket exists or not.
func TestJoinRefusesASecondBucket(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	o := &server.Options{
		JetStream: true, StoreDir: t.TempDir(), JetStreamDomain: "hub", ServerName: "hub",
		LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT},
	}
	hub := fabric.StartServer(t, o)
	leaf := fabric.StartServer(t, &server.Options{
		JetStream: true, StoreDir: t.TempDir(), JetStreamDomain: "edge", ServerName: "edge",
		LeafNode: server.LeafNodeOpts{Remotes: remotes(o.LeafNode.Port)},
	})
	nc := natstest.Dial(t, leaf.ClientURL())
	natstest.Eventually(t, "the link", func() bool { return hub.NumLeafNodes() == 1 })
	leave(t, joinAt(t, fabric.Config{PID: "early", URL: leaf.ClientURL()})) // leaves a bucket behind
	joinAt(t, fabric.Config{PID: "a", URL: hub.ClientURL()})
	natstest.Eventually(t, "the leaf to learn of a", func() bool {
		_, err := nc.Request("fab.c.production.x._.probe.bucket", nil, 10*time.Millisecond)
		return !errors.Is(err, nats.ErrNoResponders)
	})

	js := natstest.JetStream(t, nc)
	for _, exists := range []bool{true, false} {
		n, err := fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: "b", URL: leaf.ClientURL()})
		if err == nil {
			leave(t, n)
		}
		if !errors.Is(err, fabric.ErrSecondBucket) || !strings.Contains(err.Error(), `"hub"`) || !strings.Contains(err.Error(), "Domain") {
			t.Fatalf("second bucket exists: %t: Join = %v, want ErrSecondBucket with the domain and its setting", exists, err)
		}
		if exists {
			if want := `the younger one \(created .* "hub"\) is used by member a, .* "edge"\) by this process;.* fabric delete`; !regexp.MustCompile(want).MatchString(err.Error()) {
				t.Errorf("Join = %v, want a match of %s", err, want)
			}
			natstest.DeleteStream(t, js, "KV_fab_c_production")
		}
	}
	if _, err := js.Stream(t.Context(), "KV_fab_c_production"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("the refused Join has created a bucket: %v", err)
	}
	await(t, joinAt(t, fabric.Config{PID: "b", URL: leaf.ClientURL(), Domain: "hub"}), "a", "b")
}

// A member of a second bucket becomes reachable after Join, as when a leaf node gets its link.
func TestMembersWarnOfASecondBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		warned := make(chan struct{}, 1)
		log := logHook(func(line string) {
			if strings.Contains(line, "two buckets") {
				select {
				case warned <- struct{}{}:
				default:
				}
			}
		})
		join(t, s, "a", func(c *fabric.Config) { c.Logger = log.logger() })
		join(t, s, "b")
		time.Sleep(3 * time.Minute)
		if len(warned) > 0 {
			t.Fatal("a member warns although both use one bucket")
		}
		nc := s.Connect()
		natstest.Subscribe(t, nc, "fab.c.production.x._.a.bucket", func(m *nats.Msg) {
			_ = nc.Publish("fab.c.production.x.a.far.bucket", []byte(`{"nonce":"`+string(m.Data)+`","created":"1999-01-01T00:00:00Z"}`))
		})
		natstest.AwaitWithin(t, 2*time.Minute, "the warning", warned)
	})
}

// A request can cross a gateway before the subscription for its replies, which are then dropped.
func TestJoinFindsASecondBucketAfterALostReply(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const subscriptionDelay = 200 * time.Millisecond
		nc := s.Connect()
		firstAsked := map[string]time.Time{} // by nonce
		natstest.Subscribe(t, nc, "fab.c.production.x._.a.bucket", func(m *nats.Msg) {
			nonce := string(m.Data)
			if firstAsked[nonce].IsZero() {
				firstAsked[nonce] = time.Now()
			}
			if time.Since(firstAsked[nonce]) >= subscriptionDelay {
				_ = nc.Publish("fab.c.production.x.a.far.bucket", []byte(`{"nonce":"`+nonce+`","created":"1999-01-01T00:00:00Z"}`))
			}
		})

		n, err := fabric.Join(within(t, time.Minute), fabric.Config{Cluster: "c", PID: "a", NATS: s.Link().Options()})
		if err == nil {
			leave(t, n)
		}
		if !errors.Is(err, fabric.ErrSecondBucket) {
			t.Errorf("Join = %v, want ErrSecondBucket", err)
		}
	})
}
