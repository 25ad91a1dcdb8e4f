package doctor

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The doctor reaches a member's messages, and reads the bucket either from the member's JetStream or from another.
func TestDoctorFindsASecondBucket(t *testing.T) {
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
