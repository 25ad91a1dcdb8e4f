package doctor

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestLargeStreamWithStatesGetsAWarning(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		reply string
		want  []Severity
	}{
		"below the limit":   {`{"state":{"bytes":999999999}}`, nil},
		"at the limit":      {`{"state":{"bytes":1000000000}}`, []Severity{Warning}},
		"a deleted stream":  {fmt.Sprintf(`{"error":{"code":404,"err_code":%d}}`, jetstream.JSErrCodeStreamNotFound), nil},
		"an unknown answer": {`{"error":{"code":500}}`, []Severity{Unknown}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			natstest.CreateStream(t, natstest.JetStream(t, s.Connect()), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
			node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
				Cluster: "c", Env: "test", NATS: s.Link().Options(), Logger: slog.New(slog.DiscardHandler),
			}))(t)
			defer node.Leave(t.Context())
			member := natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "g", State: true}))(t)
			natstest.Check(t, member.Leave(t.Context()))
			defer s.Intercept("$JS.API.STREAM.INFO.fabstate_c_test_g", func([]byte) []byte { return []byte(tt.reply) })()

			d := newDoctor(bubbleURL, nats.InProcessServer(s.Link()))
			d.runChecks(t.Context())

			if got := d.Found.severities("states"); !slices.Equal(got, tt.want) {
				t.Errorf("the findings on states are %v, want %v; all: %v", got, tt.want, d.Found)
			}
		})
	}
}
