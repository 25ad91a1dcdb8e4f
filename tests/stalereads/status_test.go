package stalereads

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// After a split, each stream finds its leader on its own, so the bucket can be current while
// another stream is not. A cluster does that at random, so this test supplies the replica's reply.
func TestStatusChecksEachStream(t *testing.T) {
	natstest.Medium(t)
	lacksBacklog := func(f *status.Fabric) bool { return f.Streams[0].BehindUnknown }
	lacksMail := func(f *status.Fabric) bool {
		return len(f.Unread) == 1 && strings.Contains(fmt.Sprint(f.Unread), "no leader")
	}

	for _, tt := range []struct {
		name, stream string
		isUnknown    func(*status.Fabric) bool
	}{
		{"the backlog of an idle group", "ORDERS", lacksBacklog},
		{"waiting mail", bucketName + "_mail", lacksMail},
		{"dead letters", bucketName + "_dead", lacksMail},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			ctx, js := natstest.Within(t, time.Minute), natstest.JetStream(t, s.Connect())
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
			node := join(t, fabric.Config{PID: "worker", NATS: s.Link().Options(), Mailbox: fabric.Mailbox{On: true}})
			natstest.Check(t, createGroup(ctx, node, idleGroup))
			time.Sleep(time.Second)

			info := natstest.Stream(t, js, tt.stream).CachedInfo()
			info.Cluster = &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{{Name: "a"}, {Name: "b"}, {Name: "c"}}}
			reply := natstest.Must(json.Marshal(info))(t)
			elect := s.Intercept("$JS.API.STREAM.INFO."+tt.stream, func([]byte) []byte { return reply })

			if f := natstest.Must(status.Read(ctx, status.Config{Node: node}))(t); !tt.isUnknown(f) {
				t.Errorf("without a leader: got %+v and the unread parts %v, want an unknown count", f.Streams, f.Unread)
			}

			time.AfterFunc(kv.HandoverTimeout/2, elect)
			if f := natstest.Must(status.Read(ctx, status.Config{Node: node}))(t); tt.isUnknown(f) {
				t.Errorf("in a handover: got %+v and the unread parts %v, want a count", f.Streams, f.Unread)
			}
		})
	}
}
