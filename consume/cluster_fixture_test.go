package consume

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A clusterFixture is a fixture on three servers, with replicated streams. Its client is on
// server 0. It has no fixture.s, so nodes come from nodeAt.
type clusterFixture struct {
	*fixture
	cluster *memcluster.Cluster
}

func newClusterFixture(t *testing.T, c *memcluster.Cluster) *clusterFixture {
	t.Helper()
	js := natstest.JetStream(t, c.Connect(0))
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: 3})
	return &clusterFixture{fixture: &fixture{t: t, js: js, handled: map[string][]string{}}, cluster: c}
}

// withCluster runs f with a new clusterFixture, in fake time.
func withCluster(t *testing.T, f func(t *testing.T, b *clusterFixture)) {
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) { f(t, newClusterFixture(t, c)) })
}

// groupConfig returns the settings of a group of the stream ORDERS.
func (b *clusterFixture) groupConfig(group string) Config {
	return Config{Stream: "ORDERS", Group: group, KeyToken: 2}
}

// nodeAt joins the fabric through a server, with the default lease if lease is 0.
func (b *clusterFixture) nodeAt(server int, pid string, lease time.Duration) *fabric.Node {
	b.t.Helper()
	node := natstest.Must(fabric.Join(natstest.Within(b.t, time.Minute), fabric.Config{
		Cluster: "c", PID: fabric.PID(pid), Lease: lease, Logger: logTo(b.t, pid),
		URL: memcluster.URLs, NATS: b.cluster.Link(server).Options(),
	}))(b.t)
	b.t.Cleanup(func() { node.Leave(natstest.Within(b.t, time.Minute)) })
	return node
}

// handle runs a member of a group until stop is called, or the test ends. stop waits for Handle.
func (b *clusterFixture) handle(node *fabric.Node, cfg Config, h Handler) (stop func()) {
	b.t.Helper()
	member := natstest.Must(Join(natstest.Within(b.t, time.Minute), node, cfg))(b.t)
	ctx, cancel := context.WithCancel(b.t.Context())
	done := natstest.Go(func() error { return member.Handle(ctx, h) })
	stop = sync.OnceFunc(func() {
		cancel()
		<-done
	})
	b.t.Cleanup(stop)
	return stop
}

func ignoreMessage(context.Context, *Message) error { return nil }
