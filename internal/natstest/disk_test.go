package natstest

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func TestSlowDisk(t *testing.T) {
	Bubble(t, func(t *testing.T, s *Server) {
		const writeTime = 5 * time.Millisecond
		ctx := t.Context()
		nc := s.Connect(FastOptions()...)
		bucket := Must(JetStream(t, nc).CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b"}))(t)
		disk := s.SlowDisk(BucketWrites, writeTime)

		takes := func(what string, want time.Duration, f func()) {
			t.Helper()
			began := time.Now()
			f()
			if got := time.Since(began); got != want {
				t.Errorf("%s took %v, want %v", what, got, want)
			}
		}
		put := func() {
			if _, err := bucket.Put(ctx, "key", []byte("value")); err != nil {
				t.Error(err)
			}
		}

		takes("100 concurrent writes", 100*writeTime, func() {
			var wg sync.WaitGroup
			for range 100 {
				wg.Go(put)
			}
			wg.Wait()
		})
		takes("a read", 0, func() { Must(bucket.Get(ctx, "key"))(t) })
		takes("a refused write", 0, func() {
			if _, err := bucket.Update(ctx, "key", nil, 1); !errors.Is(err, jetstream.ErrKeyExists) {
				t.Errorf("Update of an old revision = %v, want ErrKeyExists", err)
			}
		})
		takes("a write and its duplicate", writeTime, func() {
			for range 2 {
				Must(JetStream(t, nc).Publish(ctx, "$KV.b.key", nil, jetstream.WithMsgID("id")))(t)
			}
		})
		takes("a write to no bucket", 0, func() {
			if _, err := nc.Request("$KV.other.key", nil, time.Second); !errors.Is(err, nats.ErrNoResponders) {
				t.Errorf("write to no bucket = %v, want ErrNoResponders", err)
			}
		})

		disk.Stall(2 * time.Second)
		takes("a stalled write", 2*time.Second+writeTime, put)

		s.Restart()
		time.Sleep(time.Second)
		takes("a write after a restart", writeTime, put)
		if got := disk.Stored(); got != 103 {
			t.Errorf("Stored = %d, want 103", got)
		}
	})
}
