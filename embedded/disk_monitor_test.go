package embedded

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// While other data fills the disk, streams with a size limit take no more messages, and buckets do.
// Afterwards everything is as before. If the disk has more room than at the start, streams may hold more.
func TestStreamsFollowTheDisk(t *testing.T) {
	ctx, s, js := withOwnDisk(t, Config{})
	mail := jetstream.StreamConfig{Name: "mail", Subjects: []string{"mail"}, MaxBytes: 1 << 20, Discard: jetstream.DiscardNew, Metadata: map[string]string{"theirs": "stays"}}
	bucket := jetstream.StreamConfig{Name: "bucket", Subjects: []string{"bucket"}, MaxBytes: 1 << 20, Discard: jetstream.DiscardNew, MaxMsgsPerSubject: 1}
	natstest.CreateStream(t, js, mail)
	natstest.CreateStream(t, js, bucket)

	f, free := s.instance.disk, int64(0)
	f.free = func() (int64, error) { return free, nil }
	for _, want := range []bool{false, true, false, true} { // takes mail
		if free = 0; want {
			free = 1 << 40
		}
		f.checkDisk(ctx)
		if _, err := js.Publish(ctx, "mail", []byte("letter")); (err == nil) != want || err != nil && !strings.Contains(err.Error(), "maximum bytes") {
			t.Errorf("with %d bytes free, mail is refused with %v, want it taken: %v", free, err, want)
		}
		if _, err := js.Publish(ctx, "bucket", []byte("record")); err != nil {
			t.Errorf("with %d bytes free, the bucket: %v", free, err)
		}
	}
	if cfg := natstest.Stream(t, js, "mail").CachedInfo().Config; cfg.MaxBytes != mail.MaxBytes || cfg.Metadata["theirs"] != "stays" || cfg.Metadata[heldKey] != "" {
		t.Errorf("afterwards the stream has %d bytes and %v", cfg.MaxBytes, cfg.Metadata)
	}

	large := jetstream.StreamConfig{Name: "large", Subjects: []string{"large"}, MaxBytes: f.opts.JetStreamMaxStore + 1}
	if _, err := js.CreateStream(ctx, large); err == nil {
		t.Error("a stream is larger than the disk")
	}
	f.capacity, f.lastGrowCheck = func() int64 { return 2 * large.MaxBytes }, time.Time{}
	f.checkDisk(ctx)
	if _, err := js.CreateStream(ctx, large); err != nil {
		t.Errorf("with more room: %v", err)
	}
	natstest.Check(t, s.Restart(ctx))
}

// In a cluster, each member releases the streams that it has marked, and those of members that are down. A
// member with a nearly full disk marks a stream again that another has released.
func TestDiskMonitorReleasesStreamsOfStoppedServers(t *testing.T) {
	ctx, s, js := withOwnDisk(t, Config{Name: "self"})
	f, free, up := s.instance.disk, int64(1<<40), true
	f.opts.Cluster.Port = 1
	f.free, f.peerIsUp = func() (int64, error) { return free, nil }, func(string) bool { return up }
	mail := jetstream.StreamConfig{Name: "mail", Subjects: []string{"mail"}, MaxBytes: 1, Discard: jetstream.DiscardNew, Metadata: map[string]string{heldKey: "other 1048576"}}
	natstest.CreateStream(t, js, mail)
	look := func(when, mark string, bytes int64) {
		t.Helper()
		f.lastHoldCheck = time.Time{} // it is time to look at the marks
		f.checkDisk(ctx)
		if cfg := natstest.Stream(t, js, "mail").CachedInfo().Config; cfg.Metadata[heldKey] != mark || cfg.MaxBytes != bytes {
			t.Errorf("%s: the stream takes %d bytes and is marked %q, want %d and %q", when, cfg.MaxBytes, cfg.Metadata[heldKey], bytes, mark)
		}
	}
	look("another member's disk is full", "other 1048576", 1)
	free = 0
	look("both disks are full", "other 1048576", 1)
	mail.MaxBytes, mail.Metadata = 1<<20, nil
	natstest.UpdateStream(t, js, mail)
	look("the other member has released it", "self 1048576", 1)
	free = 1 << 40
	look("no disk is full", "", 1<<20)
	mail.MaxBytes, mail.Metadata = 1, map[string]string{heldKey: "other 1048576"}
	natstest.UpdateStream(t, js, mail)
	up = false
	look("the other member is down", "", 1<<20)
}

// withOwnDisk starts a server that does not look at its disk by itself.
func withOwnDisk(t *testing.T, cfg Config) (context.Context, *Server, jetstream.JetStream) {
	t.Helper()
	ctx := natstest.Within(t, time.Minute)
	s := natstest.Must(Start(ctx, cfg))(t)
	t.Cleanup(func() { s.Shutdown(context.WithoutCancel(ctx)) })
	s.instance.disk.close()
	return ctx, s, natstest.JetStream(t, natstest.Dial(t, "", nats.InProcessServer(s)))
}
