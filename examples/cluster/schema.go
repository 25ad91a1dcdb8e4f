package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/lock"
)

// A migration is one change of the schema. It must be idempotent, because it is repeated after a
// crash. The previous release must work with its result, because that still runs during a deploy.
type migration func(ctx context.Context, js jetstream.JetStream, replicas int) error

// migrations are the steps from an empty store to this release's schema. A release only appends.
var migrations = []migration{
	func(ctx context.Context, js jetstream.JetStream, replicas int) error {
		_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "notes", Replicas: replicas})
		return err
	},
}

type schema struct {
	migrations []migration
	replicas   int
}

// migrate applies the migrations that are not recorded as done. The lock makes replicas that start
// together take turns, so the first one migrates and the others find nothing to do.
func (s schema) migrate(ctx context.Context, node *fabric.Node, js jetstream.JetStream) error {
	locks, err := lock.New(node, lock.Config{})
	if err != nil {
		return err
	}
	return locks.Do(ctx, "schema", func(ctx context.Context, _ *lock.Lock) error {
		done, err := js.KeyValue(ctx, "migrations")
		if errors.Is(err, jetstream.ErrBucketNotFound) {
			done, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "migrations", Replicas: s.replicas})
		}
		if err != nil {
			return err
		}

		for i := range s.migrations {
			if ctx.Err() != nil { // asked to finish: the next replica continues
				return context.Cause(ctx)
			}
			if err := s.apply(fabric.Held(ctx), js, done, i); err != nil {
				return fmt.Errorf("migration %d: %w", i, err)
			}
		}
		return nil
	})
}

// apply runs migration i, unless the bucket done has its number.
func (s schema) apply(ctx context.Context, js jetstream.JetStream, done jetstream.KeyValue, i int) error {
	key := strconv.Itoa(i)
	if _, err := done.Get(ctx, key); !errors.Is(err, jetstream.ErrKeyNotFound) {
		return err
	}
	if err := s.migrations[i](ctx, js, s.replicas); err != nil {
		return err
	}
	log.Printf("applied migration %d", i)
	_, err := done.PutString(ctx, key, "done")
	return err
}
