package fabric_test

import (
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// The roles of the three servers in these tests.
const (
	spareServer  = 0
	nodeServer   = 1
	streamServer = 2
)

// maxCutOffTime is how long a stream connection may stay on a server that is cut off.
const maxCutOffTime = 30 * time.Second

// A sequenceDialer makes each connection over the next of its paths, and repeats the last path.
type sequenceDialer struct {
	paths []nats.InProcessConnProvider
	dials atomic.Int64
}

func (d *sequenceDialer) Dial(string, string) (net.Conn, error) {
	next := int(d.dials.Add(1)) - 1
	return d.paths[min(next, len(d.paths)-1)].InProcessConn()
}

// dialInSequence returns the option with which a node connects over the first path, and its stream
// connection over the others.
func dialInSequence(paths ...nats.InProcessConnProvider) nats.Option {
	return nats.SetCustomDialer(&sequenceDialer{paths: paths})
}

// openStreamConn joins a node whose lease outlasts an election, and returns its JetStream client.
func openStreamConn(t *testing.T, options ...nats.Option) jetstream.JetStream {
	t.Helper()
	node := natstest.Must(fabric.Join(within(t, time.Minute), fabric.Config{
		Cluster: "c", PID: "a", Lease: 40 * time.Second, URL: memcluster.URLs,
		NATS: append(options, nats.SkipHostLookup()), Logger: natstest.Logger(t, "a"),
	}))(t)
	t.Cleanup(func() { node.Leave(within(t, time.Second)) })

	js := natstest.Must(node.JetStream(t.Context()))(t)
	t.Cleanup(js.Conn().Close)

	// The join creates the history meanwhile, and the next event can meet any phase of the checks.
	time.Sleep(time.Second + rand.N(4*time.Second))
	return js
}

func wantReconnects(t *testing.T, js jetstream.JetStream, want uint64) {
	t.Helper()
	if got := js.Conn().Stats().Reconnects; got != want {
		t.Errorf("the stream connection has reconnected %d times, want %d", got, want)
	}
	if got := js.Conn().Status(); got != nats.CONNECTED {
		t.Errorf("the stream connection is %v, want %v", got, nats.CONNECTED)
	}
}

func wantJetStream(t *testing.T, js jetstream.JetStream) {
	t.Helper()
	if _, err := js.AccountInfo(within(t, time.Second)); err != nil {
		t.Errorf("AccountInfo = %v, want no error", err)
	}
}

func TestStreamConnLeavesACutOffServer(t *testing.T) {
	natstest.Long(t)
	for _, tt := range []struct {
		name        string
		mark        func(testing.TB)
		leader      int
		closeRoutes bool
	}{
		{name: "a follower falls silent", mark: natstest.Slow, leader: spareServer},
		{name: "the routes of a follower close", mark: natstest.Slow, leader: spareServer, closeRoutes: true},
		{name: "the leader falls silent, and serves stale reads", mark: natstest.Long, leader: streamServer},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.mark(t)
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				js := openStreamConn(t, dialInSequence(c.Link(nodeServer), c.Link(streamServer), c.Link(spareServer)))
				c.MoveLeaders(tt.leader)

				c.Isolate(streamServer)
				if tt.closeRoutes {
					c.ResetRoutes()
				}
				time.Sleep(maxCutOffTime)

				wantReconnects(t, js, 1)
				wantJetStream(t, js)
			})
		})
	}
}

// startLeafWithoutHub starts a server without JetStream, where a read finds no responders. To a
// client, that is a leaf node whose link to the hub has closed.
func startLeafWithoutHub(t *testing.T) *natstest.Link {
	t.Helper()
	leaf := natstest.Must(server.NewServer(&server.Options{DontListen: true, NoSigs: true, NoLog: true}))(t)
	leaf.Start()
	t.Cleanup(func() {
		leaf.Shutdown()
		leaf.WaitForShutdown()
	})
	return natstest.NewLink(t, leaf.InProcessConn)
}

func TestStreamConnLeavesALeafNodeWithoutItsHub(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, hub *natstest.Server) {
		// The hub is a standalone server, so Join also reads the greetings of the two other addresses.
		js := openStreamConn(t, dialInSequence(hub.Link(), hub.Link(), hub.Link(), startLeafWithoutHub(t), hub.Link()))

		time.Sleep(maxCutOffTime)

		wantReconnects(t, js, 1)
		wantJetStream(t, js)
	})
}

// Each reconnect returns to the same server, and interrupts the program's requests.
func TestStreamConnBacksOffIfItKnowsNoOtherServer(t *testing.T) {
	natstest.Medium(t)
	// With one URL, nats.go waits before its first attempt.
	withOneURL := func(o *nats.Options) error {
		o.Servers = []string{memcluster.LoadBalancerURL}
		return nil
	}
	for name, delay := range map[string]time.Duration{
		"a reconnect is quick":             10 * time.Millisecond,
		"a reconnect outlasts some checks": 10 * time.Second,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, hub *natstest.Server) {
			js := openStreamConn(t, dialInSequence(hub.Link(), startLeafWithoutHub(t)), nats.ReconnectWait(delay), withOneURL)

			time.Sleep(4 * time.Minute)

			wantReconnects(t, js, 5) // after 2, 4, 8, 16 and 32 checks
		})
	}
}

func TestStreamConnStays(t *testing.T) {
	natstest.Long(t)
	for _, tt := range []struct {
		name   string
		mark   func(testing.TB)
		option nats.Option
		event  func(c *memcluster.Cluster, streamLink *memcluster.Link)
	}{
		{name: "leaders hand over", mark: natstest.Slow, event: func(c *memcluster.Cluster, _ *memcluster.Link) {
			for range 20 {
				c.StepDownStreams()
				c.StepDownMeta()
				time.Sleep(time.Second)
			}
		}},
		{name: "a lost leader causes an election", mark: natstest.Slow, event: func(c *memcluster.Cluster, _ *memcluster.Link) {
			c.PowerOff(spareServer)
		}},
		{name: "the majority is lost", mark: natstest.Long, event: func(c *memcluster.Cluster, _ *memcluster.Link) {
			c.Isolate(spareServer)
			c.Isolate(nodeServer)
		}},
		{name: "the node's own server is cut off", mark: natstest.Slow, event: func(c *memcluster.Cluster, _ *memcluster.Link) {
			c.Isolate(nodeServer)
		}},
		{name: "replies are slow", mark: natstest.Long, event: func(_ *memcluster.Cluster, streamLink *memcluster.Link) {
			streamLink.Delay(9 * time.Second)
		}},
		{name: "MaxReconnects(0) on a cut-off server", mark: natstest.Long, option: nats.MaxReconnects(0), event: func(c *memcluster.Cluster, _ *memcluster.Link) {
			c.Isolate(streamServer)
		}},
		{name: "NoReconnect on a cut-off server", mark: natstest.Long, option: nats.NoReconnect(), event: func(c *memcluster.Cluster, _ *memcluster.Link) {
			c.Isolate(streamServer)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.mark(t)
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				streamLink := c.Link(streamServer)
				js := openStreamConn(t, dialInSequence(c.Link(nodeServer), streamLink), tt.option)
				c.MoveLeaders(spareServer)

				tt.event(c, streamLink)
				time.Sleep(maxCutOffTime + 10*time.Second)

				wantReconnects(t, js, 0)
			})
		})
	}
}
