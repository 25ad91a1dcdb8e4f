package embedded

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

func TestStorageLimit(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	for _, tt := range []struct {
		name  string
		usage diskUsage
		want  int64
	}{
		{"an empty disk", diskUsage{free: 100 * gib, size: 100 * gib}, 50 * gib},
		{"much other data", diskUsage{free: 18 * gib, size: 100 * gib, stored: 2 * gib, reserved: gib}, 10 * gib},
		{"a full disk, and a new store", diskUsage{free: 300 * mib, size: 100 * gib}, spareStorage},
		{"a full disk, and reservations", diskUsage{free: 128 * mib, size: 100 * gib, reserved: 5 * gib}, 5*gib + spareStorage},
		{"a full disk, and a stream without a limit", diskUsage{size: 100 * gib, stored: 10 * gib}, 10*gib + spareStorage},
		{"a small disk", diskUsage{free: 64 * mib, size: 64 * mib}, 32 * mib},
		{"a small disk that is full", diskUsage{size: 1200 * mib, reserved: 384 * mib}, 600 * mib},
		{"a disk that shrinks while its pool is full", diskUsage{free: 128 * mib, size: 130 * mib, reserved: 384 * mib}, 384 * mib},
		{"no space at all", diskUsage{}, 1}, // 0 would let nats-server choose
		{"a member's empty disk", diskUsage{member: true, free: 100 * gib, size: 100 * gib}, 50 * gib},
		{"a new member with little space", diskUsage{member: true, free: 300 * mib, size: 100 * gib}, 150 * mib},
		{"a new member with very little", diskUsage{member: true, free: 40 * mib, size: 100 * gib}, 20 * mib},
		{"a member with reservations", diskUsage{member: true, free: 200 * mib, size: 100 * gib, reserved: 5 * gib}, 5*gib + 64*mib},
		{"a member's full disk", diskUsage{member: true, size: 100 * gib, stored: gib}, gib + 16*mib},
		{"an encrypted member", diskUsage{member: true, reservesMore: true, free: 500 * mib, size: 20 * gib}, spareStorage},
	} {
		if got := tt.usage.storageLimit(); got != tt.want {
			t.Errorf("%s: storageLimit of %+v = %d, want %d", tt.name, tt.usage, got, tt.want)
		}
	}
}

// A stream on hold counts with the limit that it will get back, or the server could not release it.
func TestCapacityCoversReservations(t *testing.T) {
	const huge = 1 << 60 // more than any disk has
	dir := t.TempDir()
	ctx, s, js := withOwnDisk(t, Config{StoreDir: dir})
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "unlimited"})
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "limited", MaxBytes: 1000})
	natstest.CreateStream(t, js, jetstream.StreamConfig{
		Name: "held", MaxBytes: 1, Metadata: map[string]string{streamhold.Key: fmt.Sprint("other ", int64(huge))},
	})

	natstest.Check(t, s.Restart(ctx))
	if got, want := s.instance.opts.JetStreamMaxStore, int64(huge+1000); got != want {
		t.Errorf("the storage limit = %d, want %d", got, want)
	}
}
