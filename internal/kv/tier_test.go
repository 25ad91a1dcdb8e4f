package kv_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An account that may have streams with one copy only gets a bucket with one, on a server by itself and
// on a cluster that could keep three. If it may have none that the servers can keep, the error says so.
func TestCreateInTiers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	room := jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: 256 << 20, Streams: -1, Consumer: -1}
	for _, tt := range []struct {
		servers int
		tier    string
		want    int // copies; 0: refused
	}{{1, "R1", 1}, {3, "R1", 1}, {3, "R3", 3}, {1, "R3", 0}} {
		t.Run(fmt.Sprint(tt.tier, " on ", tt.servers), func(t *testing.T) {
			t.Parallel()
			at, user := natstest.Hosted(t, tt.servers, jwt.JetStreamTieredLimits{tt.tier: room})
			b := handle(t, natstest.Dial(t, at, user), byItself)
			err := b.Open(within(t, 30*time.Second))
			if tt.want == 0 {
				if _, ok := errors.AsType[*kv.RefusedError](err); !ok || !strings.Contains(err.Error(), "tiers") {
					t.Errorf("Open = %v, want an error that names the tiers", err)
				}
				return
			}
			natstest.Check(t, err)
			info, _, err := b.Inspect(within(t, 30*time.Second))
			if err != nil || info.Config.Replicas != tt.want {
				t.Errorf("%d copies, want %d, %v", info.Config.Replicas, tt.want, err)
			}
		})
	}
}

// The recorder leaves two streams to durable messages, and takes the size that the tier allows.
func TestRecorderInTiers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		streams int64
		mail    bool  // its streams exist
		want    int64 // bytes; 0: no recorder
	}{{3, false, 0}, {4, false, 8 << 20}, {4, true, 8 << 20}} {
		at, user := natstest.Hosted(t, 1, jwt.JetStreamTieredLimits{"R1": {DiskStorage: 1 << 30, DiskMaxStreamBytes: 8 << 20, Streams: tt.streams, Consumer: -1}})
		nc := natstest.Dial(t, at, user)
		b := handle(t, nc, byItself)
		open(t, b)
		if tt.mail {
			for _, name := range kv.Streams(strings.TrimPrefix(stream, "KV_"))[1:3] {
				api(t, nc, "STREAM.CREATE."+name, jetstream.StreamConfig{Name: name})
			}
		}
		err, got := b.Record(t.Context(), 0), int64(0)
		if info, err := b.Recorder(t.Context()); err == nil {
			got = info.Config.MaxBytes
		}
		if got != tt.want || (err != nil) != (tt.want == 0) {
			t.Errorf("%+v: the recorder has %d bytes, %v", tt, got, err)
		}
	}
}
