package consume

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// outageLease outlasts the elections that follow the loss of a server.
const outageLease = 15 * time.Second

// billingGroup returns the settings of a group with outputs, and its handler.
func (b *clusterFixture) billingGroup() (Config, Handler) {
	cfg := b.groupConfig("g")
	cfg.Output = b.bills(func(c *jetstream.StreamConfig) { c.Replicas = 3 })
	return cfg, func(ctx context.Context, m *Message) error {
		m.Publish("bills.of."+m.Key, m.Data)
		return b.record(ctx, m)
	}
}

// awaitOneBillEach waits until each message that was sent is handled, and checks that it was handled
// and billed once.
func (b *clusterFixture) awaitOneBillEach() {
	b.t.Helper()
	b.await(b.sent)
	time.Sleep(3 * time.Second) // for the last commit, and for any repeats
	b.noRepeats()

	bills := natstest.Stream(b.t, b.js, "BILLS")
	info := natstest.Must(bills.Info(b.t.Context(), jetstream.WithSubjectFilter("bills.of.*")))(b.t)
	stored := 0
	for _, n := range info.State.Subjects {
		stored += int(n)
	}
	if stored != b.sent {
		b.t.Errorf("%d bills are stored, want %d", stored, b.sent)
	}
}

// serverOfReader returns the server with the only consumer of ORDERS, for a test that takes that
// server away. So it moves the leaders to server 0, where the clients are, and the consumer elsewhere.
func (b *clusterFixture) serverOfReader() (server int) {
	b.t.Helper()
	b.cluster.MoveLeaders(0)
	stream := natstest.Stream(b.t, b.js, "ORDERS")
	natstest.Eventually(b.t, "a reader on another server than 0", func() bool {
		time.Sleep(time.Second)
		for info := range stream.ListConsumers(b.t.Context()).Info() {
			server = natstest.Must(strconv.Atoi(strings.TrimPrefix(info.Cluster.Leader, "s")))(b.t)
			if server == 0 {
				natstest.Check(b.t, stream.DeleteConsumer(b.t.Context(), info.Name))
			}
		}
		return server != 0
	})
	return server
}

// startBehind starts a server that needs several round trips to catch up with the metadata, and
// meanwhile runs its deleted consumers. A real server needs that time for its disk.
func (b *clusterFixture) startBehind(server int) {
	b.t.Helper()
	cfg := natstest.Stream(b.t, b.js, "ORDERS").CachedInfo().Config
	for i := range 70 {
		cfg.Metadata = map[string]string{"padding": strings.Repeat("x", 110_000+i)}
		natstest.UpdateStream(b.t, b.js, cfg)
	}
	cfg.Metadata = nil
	natstest.UpdateStream(b.t, b.js, cfg)

	b.cluster.Delay(2 * time.Millisecond)
	b.cluster.Start(server)
	time.Sleep(200 * time.Millisecond)
}

// The deleted consumer starts after the messages that the group must handle again.
func TestResetWhileAServerIsDownReplaysAllMessages(t *testing.T) {
	natstest.Slow(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		cfg, bill := b.billingGroup()
		node := b.nodeAt(0, "a", outageLease)
		b.publish(20, 20)
		stop := b.handle(node, cfg, b.record)
		b.await(20)
		stop()
		stop = b.handle(node, cfg, b.record) // this reader starts at message 21
		server := b.serverOfReader()
		b.publish(20, 20)
		b.await(40)

		b.cluster.Stop(server)
		time.Sleep(3 * time.Second)
		stop()
		natstest.Must(b.reset(node, Start{}))(t)
		natstest.Check(t, node.Leave(t.Context()))
		b.forget()

		b.startBehind(server)
		b.handle(b.nodeAt(server, "a", outageLease), cfg, bill)
		b.awaitOneBillEach()
	})
}

// All groups of a PID share the consumer names. Here the deleted consumer has the filter of another
// group, and so it passes over all messages of this one.
func TestFilteredGroupMissesNothingWhenAServerReturns(t *testing.T) {
	natstest.Long(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		cfg, bill := b.billingGroup()
		cfg.Subjects = []string{"orders.*.new"}
		shipping := b.groupConfig("shipping")
		shipping.Subjects = []string{"orders.*.paid"}
		node := b.nodeAt(0, "a", outageLease)
		b.handle(node, cfg, bill)() // the group exists before the outage
		stop := b.handle(node, shipping, ignoreMessage)

		server := b.serverOfReader()
		b.cluster.Stop(server)
		time.Sleep(3 * time.Second)
		stop()
		natstest.Check(t, node.Leave(t.Context()))
		b.publish(40, 20)
		b.publishTo("orders.0.paid")

		b.startBehind(server)
		b.send("0") // traffic makes the replica catch up
		b.handle(b.nodeAt(server, "a", outageLease), cfg, bill)
		b.awaitOneBillEach()
	})
}

// The reader replaces its consumer while that consumer's server is cut off. When the split heals,
// both have delivered equally many messages, so the numbers of their next deliveries are the same.
func TestHealedSplitRepeatsNothing(t *testing.T) {
	for _, tt := range []struct {
		name     string
		subjects []string
		mark     func(testing.TB)
	}{
		{name: "whole stream", mark: natstest.Long},
		{name: "filtered", subjects: []string{"orders.*.new"}, mark: natstest.Slow},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.mark(t)
			withCluster(t, func(t *testing.T, b *clusterFixture) {
				cfg, bill := b.billingGroup()
				cfg.Subjects = tt.subjects
				b.handle(b.nodeAt(0, "a", outageLease), cfg, bill)
				server := b.serverOfReader()
				b.publish(2, 1)
				b.await(2)

				b.cluster.Isolate(server)
				time.Sleep(16 * time.Second)
				b.publish(2, 1)
				b.await(4)

				b.cluster.Heal()
				time.Sleep(10 * time.Second)
				b.cluster.AwaitReady()
				b.publish(2, 1)
				b.awaitOneBillEach()
			})
		})
	}
}
