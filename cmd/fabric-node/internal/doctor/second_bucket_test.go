package doctor

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/bucketcheck"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// The doctor reaches a member's messages, and reads the bucket either from the member's JetStream or from another.
func TestDoctorFindsASecondBucket(t *testing.T) {
	natstest.Gate(t)
	hub, other := natstest.Start(t), natstest.Start(t)
	cfg := fabric.Config{Cluster: "c", Env: "test", PID: "a", URL: hub.URL()}
	node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
	defer node.Leave(t.Context())
	for nc, single := range map[*nats.Conn]bool{hub.Connect(): true, other.Connect(): false} {
		bucket := kv.New(nc, kv.Config{Name: kv.Name("c", "test"), Logger: slog.New(slog.DiscardHandler)})
		d := &doctor{nc: hub.Connect(), bucket: bucket, pid: "doctor"}
		got := d.singleBucket(t.Context(), cfg)
		if got != single || !single && (d.Found.worst() != Critical || !strings.Contains(d.Found[0].Fix, "jetstream_domain")) {
			t.Errorf("singleBucket = %t with the findings %v, want %t", got, d.Found, single)
		}
	}
}

// Whichever side the doctor is on, it names the younger bucket and a member of it. Its command must not delete the bucket that
// the doctor happens to be connected to.
func TestDoctorNamesTheYoungerBucket(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	// The buckets are on servers of their own, and messages go through a third, as they would over a leaf node.
	messages, ctx, log := natstest.Start(t), t.Context(), slog.New(slog.DiscardHandler)
	var buckets []*kv.Bucket
	for _, side := range []struct{ domain, pid string }{{"hub", "web-1"}, {"edge", "stray"}} {
		nc := natstest.Start(t, func(o *server.Options) { o.JetStreamDomain = side.domain }).Connect()
		subjects := wire.NewSubjects("c", "test", side.pid)
		bucket := kv.New(nc, kv.Config{Name: kv.Name("c", "test"), Feed: subjects.Feed(), Lease: time.Second, Logger: log,
			Alone: func(context.Context) (bool, error) { return true, nil }})
		natstest.Check(t, bucket.Open(ctx))
		member := messages.Connect()
		natstest.Must(bucketcheck.Checker{Conn: member, Subjects: subjects, Bucket: bucket}.Serve(ctx))(t)
		natstest.Check(t, member.Flush())
		buckets = append(buckets, bucket)
	}
	for _, bucket := range buckets {
		d := &doctor{nc: messages.Connect(), bucket: bucket, pid: "doctor"}
		if d.singleBucket(ctx, fabric.Config{Cluster: "c", Env: "test"}) {
			t.Fatal("the doctor finds only one bucket")
		}
		got := fmt.Sprint(d.Found[0])
		for _, want := range []string{
			`the younger one \(created [^)]*"edge"\) is used by member stray`, `the older one \([^)]*"hub"\) by member web-1`,
			`fabric-node fabric delete -k c -e test --context CONTEXT`,
		} {
			if !regexp.MustCompile(want).MatchString(got) {
				t.Errorf("the finding is %s, want a match of %s", got, want)
			}
		}
	}
}
