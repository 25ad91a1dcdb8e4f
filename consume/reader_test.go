package consume

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Messages that take seconds to arrive are handled, and the server sends each of them once.
func TestSlowConnection(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		for i := range 4 {
			natstest.Must(b.js.Publish(t.Context(), fmt.Sprint("orders.", i), make([]byte, 900_000)))(t)
		}
		link := b.s.Link()
		link.Rate(300_000)
		nc := natstest.Must(nats.Connect("", nats.InProcessServer(link)))(t)
		t.Cleanup(nc.Close)
		js := natstest.JetStream(t, nc)
		a := b.join("a", Config{JetStream: js}, func(context.Context, *Message) error { return nil })
		if time.Sleep(15 * time.Second); a.Stats().Handled != 4 || nc.Stats().InBytes > 4_000_000 {
			t.Errorf("%+v after %d bytes, want 4 messages", a.Stats(), nc.Stats().InBytes)
		}
	})
}

// On a cluster the first request of a consumer can get lost. The reader notices that it hears
// nothing, and starts a new consumer.
func TestReaderRecoversFromLostPullRequest(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 7)
		var asked atomic.Int32
		stop := b.s.Intercept("$JS.API.CONSUMER.MSG.NEXT.ORDERS.>", func([]byte) []byte { asked.Add(1); return nil })
		b.join("a", Config{}, nil)
		time.Sleep(700 * time.Millisecond)
		stop()
		began := time.Now()
		b.await(10)
		if took := time.Since(began); asked.Load() == 0 || took > 2*time.Second {
			t.Errorf("%d requests got lost, and the messages came after %v", asked.Load(), took)
		}
	})
}

// Messages that the stream's limits delete before anybody has read them are counted.
func TestMessagesDeletedUnreadAreCounted(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 1)
		a := b.join("a", Config{}, nil)
		b.await(10)
		a.stop()
		b.publish(40, 7)
		purge := func(seq uint64) {
			t.Helper()
			natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").Purge(t.Context(), jetstream.WithPurgeSequence(seq)))
		}
		purge(31)
		a = b.join("a", Config{}, nil)
		b.await(30)
		if got := a.Stats().Lost; got != 20 {
			t.Errorf("%d messages are said to be lost, want 20", got)
		}
		natstest.DeleteStream(t, b.js, "ORDERS")
		b.create()
		b.publish(20, 7)
		purge(11)
		b.await(40)
		if got := a.Stats().Lost; got != 30 {
			t.Errorf("%d messages are said to be lost after the stream was recreated, want 30", got)
		}
	})
}

// Both forms of a reply subject are read as nats.go reads them.
func TestParseDelivery(t *testing.T) {
	for _, reply := range []string{
		"$JS.ACK.ORDERS.r0.1.18446744073709551615.3.1798015475123456789.0",
		"$JS.ACK._.hash.ORDERS.r0.1.20.3.1798015475123456789.45",
		"$JS.ACK.hub.hash.ORDERS.r0.1.20.3.1798015475123456789.45.random.7",
		"$JS.ACK.hash.ORDERS.r0.1.20.3.1798015475123456789.45", "_INBOX.1", "........", "",
	} {
		var want deliveryMetadata
		if m, err := (&nats.Msg{Reply: reply, Sub: &nats.Subscription{}}).Metadata(); err == nil {
			want = deliveryMetadata{m.Sequence.Stream, m.Sequence.Consumer, uint64(m.Timestamp.UnixNano()), m.NumPending}
		}
		if got := parseDeliveryMetadata(reply); got != want {
			t.Errorf("parseDelivery(%q) = %+v, want %+v", reply, got, want)
		}
	}
}

// A stopping server ends its consumers first, and does not reply to the requests for new ones.
func TestReaderRetriesRequestsOfALostConnection(t *testing.T) {
	for _, request := range []string{"STREAM.INFO.ORDERS", "CONSUMER.CREATE.ORDERS.>"} {
		t.Run(request, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				a := b.join("a", Config{}, nil)
				b.publish(10, 7)
				b.await(10)

				var lost atomic.Int32
				stop := b.s.Intercept("$JS.API."+request, func([]byte) []byte { lost.Add(1); return nil })
				a.link.Kill()
				time.Sleep(time.Second)
				stop()
				a.link.Kill()

				began := time.Now()
				b.publish(10, 7)
				b.await(20)
				if took := time.Since(began); lost.Load() == 0 || took > 2*time.Second {
					t.Errorf("%d requests got lost, and the messages came after %v, want some and at most 2s", lost.Load(), took)
				}
			})
		})
	}
}

// The servers drop a request that arrives between the crash of the stream's leader and the election.
func TestReaderResumesSoonAfterItsServerCrashes(t *testing.T) {
	natstest.Medium(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		const victim = 1 // the fixture's client is on server 0
		node := b.nodeAt(victim, "a", outageLease)
		stream := natstest.Must(b.js.Stream(t.Context(), "ORDERS"))(t)

		// Replacing a consumer that was on the crashed server takes longer: see freeConsumerName.
		for onVictim := true; onVictim; {
			stop := b.handle(node, b.groupConfig("g"), b.record)
			time.Sleep(time.Second)
			onVictim = false
			for info := range stream.ListConsumers(t.Context()).Info() {
				onVictim = onVictim || leaderOf(info.Cluster) == "s1"
			}
			if onVictim {
				stop()
			}
		}
		b.send("ada")
		b.await(1)
		b.cluster.MoveLeaders(victim)
		time.Sleep(time.Second)

		crashed := time.Now()
		b.cluster.Kill(victim)
		time.Sleep(time.Second)
		b.cluster.Depose(victim)
		b.send("bob")
		b.await(2)

		if got := time.Since(crashed); got >= requestTimeout {
			t.Errorf("the member read again %v after the crash, want less than %v", got, requestTimeout)
		}
	})
}

// slowInfo is a client whose server needs time to describe a stream.
type slowInfo struct {
	jetstream.JetStream
	delay    time.Duration
	requests atomic.Int32
}

func (js *slowInfo) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	js.requests.Add(1)
	if err := pause.For(ctx, js.delay); err != nil {
		return nil, err
	}
	return js.JetStream.Stream(ctx, name)
}

func TestAwaitLeaderAcceptsASlowReply(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		js := &slowInfo{JetStream: b.js, delay: 3 * time.Second}
		client := streamClient{js: js, name: "ORDERS"}

		natstest.Check(t, client.awaitLeader(t.Context(), time.Now().Add(time.Second)))

		if got := js.requests.Load(); got != 2 {
			t.Errorf("with resends for 1 s, got %d requests, want 2", got)
		}
	})
}
