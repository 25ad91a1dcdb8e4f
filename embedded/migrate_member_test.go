package embedded_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// This test also fails if nats-server changes how it stores the configuration of a stream.
func TestMigrateFromAMember(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	nc := connect(t, srvs[0])
	put(t, createReplicatedBucket(t, nc), "v")
	var consumer jetstream.Consumer
	retry(t, "create a consumer", 5*time.Second, func(ctx context.Context) (err error) {
		consumer, err = natstest.JetStream(t, nc).CreateConsumer(ctx, "KV_B", jetstream.ConsumerConfig{Durable: "d", Replicas: 3})
		return err
	})
	retry(t, "acknowledge", 5*time.Second, nextMessage(t, consumer).DoubleAck)

	// Only the consumer's leader is sure to have applied the acknowledgement.
	var store string
	for _, cfg := range cfgs {
		if cfg.Name == consumer.CachedInfo().Cluster.Leader {
			store = cfg.StoreDir
		}
	}
	to := connect(t, start(t, embedded.Config{}))
	if _, err := embedded.Migrate(testContext(t), store, to, 1); !errors.Is(err, embedded.ErrStoreInUse) {
		t.Errorf("Migrate from a running member = %v, want ErrStoreInUse", err)
	}
	for _, srv := range srvs {
		shutdown(t, srv)
	}

	before := readTree(t, store)
	natstest.Must(embedded.Migrate(testContext(t), store, to, 1))(t)
	hasValue(t, to, "in the copy")
	copied := natstest.Must(natstest.JetStream(t, to).Consumer(testContext(t), "KV_B", "d"))(t)
	if got := copied.CachedInfo().AckFloor.Consumer; got != 1 {
		t.Errorf("the consumer has acknowledged %d messages, want 1", got)
	}
	if after := readTree(t, store); !maps.Equal(after, before) {
		maps.DeleteFunc(after, func(path, content string) bool { return before[path] == content })
		t.Errorf("Migrate has changed the member's store; these files are new or differ: %q", slices.Sorted(maps.Keys(after)))
	}
}
