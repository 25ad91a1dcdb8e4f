package doctor

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The repair of 0.10.0 can leave records under "_refill." keys. Through the transform of a later
// move, deleting such a key deletes the real one, so doctor must not take them for foreign records.
func TestDoctorNamesMisplacedRecords(t *testing.T) {
	guarded := nats.Header{"Nats-Expected-Last-Subject-Sequence": {"0"}}
	paged := nats.Header{"Nats-Expected-Last-Subject-Sequence": {"0"}, "Fab-Pages": {"a id 1 00abcdef"}}
	for _, tt := range []struct {
		name, key string
		header    nats.Header
	}{
		{"a value", "d.carts.k", guarded},
		{"a long value", "d.carts.k", paged},
		{"a record that was deleted on the advice of 0.10.0", "d.carts.k", nats.Header{"KV-Operation": {"DEL"}}},
		{"a page", "p.a.id.1.d.carts.k", nats.Header{"Fab-Guard": {"7 o.carts.3"}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				nc := s.Connect()
				node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", Env: "test", PID: "a", Conn: nc}))(t)
				natstest.Check(t, node.Leave(t.Context()))
				m := &nats.Msg{Subject: "$KV.fab_c_test._refill." + tt.key, Header: tt.header, Data: []byte("x")}
				natstest.Must(natstest.JetStream(t, nc).PublishMsg(t.Context(), m))(t)

				bucket := kv.New(nc, kv.Config{Name: kv.Name("c", "test"), Logger: slog.New(slog.DiscardHandler)})
				d := &doctor{App: &cli.App{}, nc: nc, bucket: bucket}
				d.checkRecords(t.Context())

				found := slices.DeleteFunc(d.Found, func(f Finding) bool { return f.Check != "records" })
				if len(found) != 1 {
					t.Fatalf("the findings are %v, want one", found)
				}
				f := found[0]
				if f.Severity != Critical {
					t.Errorf("the severity is %v, want %v", f.Severity, Critical)
				}
				for _, want := range []string{"0.10.0", "_refill." + tt.key} {
					if !strings.Contains(f.Message, want) {
						t.Errorf("the message is %q, want %q in it", f.Message, want)
					}
				}
				if want := "fabric repair --min-token"; !strings.Contains(f.Fix, want) {
					t.Errorf("the fix is %q, want %q in it", f.Fix, want)
				}
				if strings.Contains(f.Fix, "kv del") {
					t.Errorf("the fix is %q, want no deletion", f.Fix)
				}
			})
		})
	}
}
