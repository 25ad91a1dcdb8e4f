//go:build linux

package peers

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A plainCandidate campaigns like the libraries that use plain KV buckets, such as
// ripienaar/nats-kv-leader-elect. It creates a key that expires after ttl, and renews it with a
// compare-and-set every three quarters of ttl. Unlike that library it also watches the key, so it learns of
// a delete at once. It learns of an expiry from the server's marker, which requires a ttl of at least one
// second.
type plainCandidate struct {
	nc            *nats.Conn
	kv            jetstream.KeyValue
	key           string
	id            string
	renewInterval time.Duration

	waits atomic.Bool        // another has the key
	stop  context.CancelFunc // of the renewals
	done  chan struct{}
}

func openPlainCandidate(ctx context.Context, url, name, id string, ttl time.Duration) (candidate, error) {
	nc, err := connect(url)
	if err != nil {
		return nil, err
	}
	bucket, err := plainBucket(ctx, nc, ttl)
	if err != nil {
		return nil, err
	}
	return newPlainCandidate(nc, bucket, name, id, ttl), nil
}

func newPlainCandidate(nc *nats.Conn, bucket jetstream.KeyValue, name, id string, ttl time.Duration) *plainCandidate {
	return &plainCandidate{nc: nc, kv: bucket, key: name, id: id, renewInterval: ttl * 3 / 4}
}

func plainBucket(ctx context.Context, nc *nats.Conn, ttl time.Duration) (jetstream.KeyValue, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	cfg := jetstream.KeyValueConfig{Bucket: "plain", TTL: ttl, Storage: jetstream.FileStorage}
	if ttl >= time.Second {
		cfg.LimitMarkerTTL = time.Second
	}
	return js.CreateOrUpdateKeyValue(ctx, cfg)
}

func (c *plainCandidate) campaign(ctx context.Context) error {
	w, err := c.kv.Watch(ctx, c.key, jetstream.MetaOnly())
	if err != nil {
		return fmt.Errorf("watch: %w", err)
	}
	defer w.Stop() // fails on a closed connection only
	tick := time.NewTicker(c.renewInterval)
	defer tick.Stop()
	for {
		rev, err := c.kv.Create(ctx, c.key, []byte(c.id))
		if err == nil {
			c.waits.Store(false)
			c.startRenewing(ctx, rev)
			return nil
		}
		if !errors.Is(err, jetstream.ErrKeyExists) {
			return fmt.Errorf("create: %w", err)
		}
		c.waits.Store(true)
		for held := true; held; {
			select {
			case e := <-w.Updates():
				held = e == nil || e.Operation() == jetstream.KeyValuePut
			case <-tick.C:
				held = false
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

// startRenewing renews the key in the background, until resign or leave is called.
func (c *plainCandidate) startRenewing(ctx context.Context, rev uint64) {
	c.done = make(chan struct{})
	ctx, c.stop = context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(c.done)
		tick := time.NewTicker(c.renewInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			var err error
			if rev, err = c.kv.Update(ctx, c.key, []byte(c.id), rev); err != nil {
				return // it leads no more
			}
		}
	}()
}

func (c *plainCandidate) awaitWaiting(ctx context.Context) error {
	return settleAfter(ctx, func() (bool, error) { return c.waits.Load(), nil })
}

func (c *plainCandidate) resign(ctx context.Context) error {
	c.stop()
	<-c.done
	return c.kv.Delete(ctx, c.key)
}

func (c *plainCandidate) leave(context.Context) error {
	c.nc.Close()
	return nil
}
