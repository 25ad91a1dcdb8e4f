package main

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// All three replicas are stopped during a migration, which must still be able to store its result.
func TestAllReplicasStopAtOnce(t *testing.T) {
	natstest.Gate(t)
	natstest.NeedsCluster(t)
	bounds := natstest.WatchTimeBounds(t)
	signaled, signal := context.WithCancel(t.Context())

	migrating := make(chan struct{}, 3) // each replica sends at most once on these
	stored := make(chan error, 3)
	original := migrations
	defer func() { migrations = original }()
	migrations = []migration{func(ctx context.Context, js jetstream.JetStream, replicas int) error {
		bucket, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "notes", Replicas: replicas})
		if err != nil {
			return err
		}
		migrating <- struct{}{}
		<-signaled.Done()
		time.Sleep(3 * time.Second) // longer than a server needs to stop
		_, err = bucket.PutString(ctx, "cursor", "42")
		stored <- err
		return err
	}}

	clients, routes := threeAddrs(t), threeAddrs(t)
	files := natstest.Must(embedded.Init(t.TempDir(), clients))(t)
	var replicas sync.WaitGroup
	defer replicas.Wait()
	defer signal()
	for i := range routes {
		cfg := embedded.Config{Credentials: files.Server, Addr: clients[i], Listen: routes[i], Routes: routes, StoreDir: t.TempDir()}
		replicas.Go(func() {
			if err := run(signaled, cfg, "127.0.0.1:0"); signaled.Err() == nil {
				t.Errorf("replica %d ended before the signal: %v", i, err)
			}
		})
	}

	natstest.Await(t, "the migration", migrating)
	signal()
	if err := natstest.Await(t, "the last write", stored); err != nil {
		bounds.Missed("the last write = %v, want it stored before the other servers stop", err)
	}
}

func threeAddrs(t *testing.T) (addrs []string) {
	for range 3 {
		addrs = append(addrs, fmt.Sprint("127.0.0.1:", natstest.Must(natstest.FreePort())(t)))
	}
	return addrs
}
