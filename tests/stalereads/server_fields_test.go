package stalereads

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// These tests check what replicas.CheckLeader assumes of nats-server.

// withStream runs f with an idle stream on three servers, which server 0 leads. groupAt returns its
// Raft group as a client of the given server sees it.
func withStream(t *testing.T, f func(t *testing.T, c *memcluster.Cluster, groupAt func(server int) *jetstream.ClusterInfo)) {
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		var clients []jetstream.JetStream
		for i := range memcluster.Size {
			clients = append(clients, natstest.JetStream(t, c.Connect(i)))
		}
		natstest.CreateStream(t, clients[0], jetstream.StreamConfig{Name: "S", Replicas: memcluster.Size})
		c.MoveLeaders(0)
		time.Sleep(time.Second)

		f(t, c, func(server int) *jetstream.ClusterInfo {
			return natstest.Stream(t, clients[server], "S").CachedInfo().Cluster
		})
	})
}

func TestLeaderReportsItsFollowersSilence(t *testing.T) {
	natstest.Medium(t)
	const maxHeartbeatGap = 2*time.Second + 10*memcluster.DefaultDelay
	withStream(t, func(t *testing.T, c *memcluster.Cluster, groupAt func(int) *jetstream.ClusterInfo) {
		checkSilence := func(when string, atLeast time.Duration) {
			group := groupAt(0)
			if got, want := len(group.Replicas), memcluster.Size-1; got != want {
				t.Fatalf("%s: the leader lists %d replicas, want its %d followers", when, got, want)
			}
			for _, peer := range group.Replicas {
				if peer.Active < atLeast || peer.Active > atLeast+maxHeartbeatGap {
					t.Errorf("%s: Active = %v, want %v to %v", when, peer.Active, atLeast, atLeast+maxHeartbeatGap)
				}
			}
		}

		// A write makes the leader skip a heartbeat.
		natstest.Publish(t, c.Connect(0), "S", nil)
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			checkSilence("while idle", 0)
		}

		// The rule must reject the leader before a successor can write.
		c.Isolate(0)
		cut := time.Now()
		for replicas.CheckLeader(groupAt(0)) == nil {
			time.Sleep(100 * time.Millisecond)
			checkSilence("while cut off", time.Since(cut)-memcluster.DefaultDelay)
		}
		if successor := c.LeaderOf("S"); successor >= 0 {
			t.Errorf("server %d leads %v after the cut, want no successor yet", successor, time.Since(cut))
		}
	})
}

func TestLeaderlessReplicaListsItsPeers(t *testing.T) {
	natstest.Medium(t)
	withStream(t, func(t *testing.T, c *memcluster.Cluster, groupAt func(int) *jetstream.ClusterInfo) {
		c.Isolate(2)
		time.Sleep(replicas.MaxElectionTime + 2*time.Second)

		group := groupAt(2)
		if group.Leader != "" {
			t.Errorf("Leader = %q, want none", group.Leader)
		}
		if len(group.Replicas) == 0 {
			t.Error("got no replicas, as for a stream that is not replicated")
		}
	})
}

func TestFollowerThatNeverRepliedIsNotCurrent(t *testing.T) {
	natstest.Medium(t)
	withStream(t, func(t *testing.T, c *memcluster.Cluster, groupAt func(int) *jetstream.ClusterInfo) {
		absent := c.Connect(2).ConnectedServerName()
		for i := range memcluster.Size {
			c.Kill(i)
		}
		c.Start(0)
		c.Start(1)
		c.AwaitLeaders()
		time.Sleep(5 * time.Second) // the clients reconnect

		group := groupAt(0)
		neverReplied := func(peer *jetstream.PeerInfo) bool { return peer.Active == 0 && !peer.Current && !peer.Pending }
		if !slices.ContainsFunc(group.Replicas, neverReplied) {
			t.Errorf("got %+v and %+v, want %s as a voter that is neither active nor current", group.Replicas[0], group.Replicas[1], absent)
		}
	})
}

// Before nats-server 2.15 a new peer looks like a late follower instead, for which reads wait.
func TestAddedPeersCostNoMajority(t *testing.T) {
	natstest.Medium(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		cfg := jetstream.StreamConfig{Name: "S", Replicas: 1}
		natstest.CreateStream(t, natstest.JetStream(t, c.Connect(0)), cfg)
		js := natstest.JetStream(t, c.Connect(c.LeaderOf("S")))
		c.Delay(20 * time.Millisecond)

		cfg.Replicas = memcluster.Size
		updated := natstest.Go(func() error {
			_, err := js.UpdateStream(natstest.Within(t, time.Minute), cfg)
			return err
		})
		acceptedWithPending := 0
		for range 100 {
			time.Sleep(10 * time.Millisecond)
			stream, err := js.Stream(natstest.Within(t, 10*time.Millisecond), "S")
			if err != nil {
				continue // no server replies just after a vote
			}
			group := stream.CachedInfo().Cluster
			hasPending := slices.ContainsFunc(group.Replicas, func(peer *jetstream.PeerInfo) bool { return peer.Pending })
			if hasPending && replicas.CheckLeader(group) == nil {
				acceptedWithPending++
			}
		}
		natstest.Check(t, <-updated)

		if acceptedWithPending == 0 {
			t.Error("the rule accepted no reply with a pending peer, want the new peers to be pending at first")
		}
	})
}
