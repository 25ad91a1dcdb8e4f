package kv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// replicaPollInterval is how often Repair checks whether the replicas are current.
const replicaPollInterval = 100 * time.Millisecond

// lagWaitKey is the key of the context's limit on the wait for replicas.
type lagWaitKey struct{}

// TolerateLag returns a context in which [Bucket.Repair] waits at most for wait until the replicas
// are current. It then logs a warning and succeeds. The bucket's leader must still reply.
func TolerateLag(ctx context.Context, wait time.Duration) context.Context {
	return context.WithValue(ctx, lagWaitKey{}, wait)
}

// Repair corrects those settings of the bucket that the fabric depends on, waits until all replicas are
// current, and returns the differences that it found. If replicas is not 0, the bucket gets that many
// replicas. With dry, it changes nothing and does not wait.
func (b *Bucket) Repair(ctx context.Context, replicas int, dry bool) ([]*ConfigError, error) {
	if err := b.checkServer(ctx); err != nil {
		return nil, err
	}
	info, found, err := b.Inspect(ctx)
	if err != nil {
		return nil, err
	}
	if replicas != 0 && info.Config.Replicas != replicas {
		found = append(found, &ConfigError{b.cfg.Name, "num_replicas", replicas, info.Config.Replicas})
	}
	if dry {
		return found, nil
	}
	if len(found) > 0 {
		if err := b.updateSettings(ctx, b.streamConfig(replicas, time.Now()), found); err != nil {
			return found, err
		}
	}
	return found, b.awaitReplicas(ctx) // even without differences, because an earlier Repair may have added replicas
}

// SetMaxBytes sets the bucket's size limit. If the account or the servers do not allow that size,
// the error is a [*RefusedError].
func (b *Bucket) SetMaxBytes(ctx context.Context, bytes int64) error {
	cfg := jetstream.StreamConfig{MaxBytes: bytes}
	err := b.updateSettings(ctx, cfg, []*ConfigError{{Field: "max_bytes"}})
	if e := apiErrorOf(err); e != nil && e.exceededLimit(cfg) != "" {
		return &RefusedError{Limit: e.exceededLimit(cfg), err: err}
	}
	return err
}

// ReadMaxLease returns the longest lease that the bucket allows, or 0 if nobody has opened it.
func (b *Bucket) ReadMaxLease(ctx context.Context) (time.Duration, error) {
	e, err := b.Get(ctx, bucketkey.Open)
	r, ok := parseOpen(e)
	if err != nil || !ok {
		return 0, err
	}
	return r.lease(), nil
}

// updateSettings sends the existing configuration with the setting of cfg in each field that
// differs.
func (b *Bucket) updateSettings(ctx context.Context, cfg jetstream.StreamConfig, found []*ConfigError) error {
	have, err := b.readSettings(ctx)
	if err != nil {
		return err
	}
	want, err := json.Marshal(cfg)
	if err != nil {
		return err
	}
	var set rawSettings
	if err := json.Unmarshal(want, &set); err != nil {
		return err
	}
	for _, c := range found {
		if value, ok := set[c.Field]; ok {
			have[c.Field] = value
		} else {
			delete(have, c.Field) // an absent setting is off
		}
	}
	got, err := b.sendSettings(ctx, verbUpdate, have)
	if err != nil {
		return err
	}
	return b.checkSettings(got)
}

// awaitReplicas waits until every replica has caught up with the leader.
func (b *Bucket) awaitReplicas(ctx context.Context) error {
	tick := time.NewTicker(replicaPollInterval)
	defer tick.Stop()
	var catchUp progress.CatchUp
	began := time.Now()
	for {
		info, err := b.info(ctx)
		if err == nil {
			catchUp.Observe(ctx, info.Cluster)
			current, want := 1, info.Config.Replicas
			if info.Cluster != nil {
				for _, r := range info.Cluster.Replicas {
					if r.Current && !r.Offline {
						current++
					}
				}
			}
			if current >= want {
				return nil
			}
			err = fmt.Errorf("%d of %d replicas are current", current, want)
			if wait, ok := ctx.Value(lagWaitKey{}).(time.Duration); ok && time.Since(began) >= wait {
				b.logger.Warn("a server is down or behind; going on without its replica, which catches up when it can", "bucket", b.cfg.Name, "err", err)
				return nil
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("bucket %s: %w", b.cfg.Name, errors.Join(context.Cause(ctx), err))
		}
	}
}
