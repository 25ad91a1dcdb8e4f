package consume

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// leaveConsumerOn leaves a consumer with the name of client's first reader on a server.
func leaveConsumerOn(t *testing.T, client streamClient, server string) {
	t.Helper()
	natstest.Eventually(t, "a consumer on "+server, func() bool {
		pc := natstest.Must(client.openConsumer(t.Context(), jetstream.ConsumerConfig{OptStartSeq: 1}, false))(t)
		pc.release()
		return leaderOf(pc.info.Cluster) == server
	})
}

// timeToOpenReader returns how long it takes to get a consumer for a reader.
func timeToOpenReader(t *testing.T, client streamClient) time.Duration {
	t.Helper()
	began := time.Now()
	pc := natstest.Must(client.openConsumer(t.Context(), jetstream.ConsumerConfig{OptStartSeq: 1}, false))(t)
	pc.release()
	return time.Since(began)
}

func TestReaderDoesNotWaitForACrashedServer(t *testing.T) {
	natstest.Medium(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		client := streamClient{node: b.nodeAt(0, "a", outageLease), js: b.js, name: "ORDERS"}
		b.cluster.MoveLeaders(0)
		leaveConsumerOn(t, client, "s2")

		b.cluster.Kill(2)

		// If the wait ends too early, the new consumer can be placed on that server too.
		if got := timeToOpenReader(t, client); got >= requestTimeout {
			t.Errorf("replacing the consumer took %v, want less than %v", got, requestTimeout)
		}
	})
}

// A slowDeleter is a client whose server needs time to confirm the deletion of a consumer.
type slowDeleter struct {
	jetstream.JetStream
	delay time.Duration
}

func (js slowDeleter) DeleteConsumer(ctx context.Context, stream, name string) error {
	if err := js.JetStream.DeleteConsumer(ctx, stream, name); err != nil {
		return err
	}
	return pause.For(ctx, js.delay)
}

// A creation would wait behind the deletion, and could time out there in every attempt.
func TestReaderWaitsForASlowDeletion(t *testing.T) {
	natstest.Medium(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		const delay = 3 * time.Second
		client := streamClient{node: b.nodeAt(0, "a", outageLease), js: b.js, name: "ORDERS"}
		b.cluster.MoveLeaders(0)
		leaveConsumerOn(t, client, "s1")
		client.js = slowDeleter{JetStream: b.js, delay: delay}

		if got := timeToOpenReader(t, client); got < delay {
			t.Errorf("with all servers up, the reader waited %v, want %v", got, delay)
		}

		b.cluster.Kill(2)
		time.Sleep(20 * time.Second)
		leaveConsumerOn(t, client, "s1")
		if got := timeToOpenReader(t, client); got < delay {
			t.Errorf("long after another server's crash, the reader waited %v, want %v", got, delay)
		}
	})
}

// Several processes may observe under one PID.
func TestObserverKeepsTheConsumerOfAnotherProcess(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		client := streamClient{node: b.node("a"), js: b.js, name: "ORDERS"}
		cfg := jetstream.ConsumerConfig{OptStartSeq: 1}
		other := natstest.Must(client.openFinite(t.Context(), cfg, true))(t)
		other.release() // now only the server knows that the name is taken

		natstest.Must(client.openFinite(t.Context(), cfg, true))(t).close(t.Context())

		if _, err := b.js.Consumer(t.Context(), "ORDERS", other.info.Name); err != nil {
			t.Errorf("looking up the other consumer = %v, want nil", err)
		}
	})
}
