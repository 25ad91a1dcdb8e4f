package embedded_test

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestMigratedSourceIsNotCopiedAgain(t *testing.T) {
	natstest.Medium(t)
	standalone := func(t *testing.T) *nats.Conn { return connect(t, start(t, embedded.Config{StoreDir: t.TempDir()})) }
	for _, tt := range []struct {
		name      string
		to        func(*testing.T) *nats.Conn
		replicas  int
		recreated bool // the source is recreated before the migration, and begins at sequence 1 again
	}{
		{name: "to one server", to: standalone, replicas: 1},
		{name: "to a cluster", to: smallCluster, replicas: 3},
		{name: "after the source was recreated", to: standalone, replicas: 1, recreated: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir, ctx := t.TempDir(), testContext(t)
			old := start(t, embedded.Config{StoreDir: dir})
			js := natstest.JetStream(t, connect(t, old))
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS"})
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ALL", Sources: []*jetstream.StreamSource{{Name: "ORDERS"}}})
			publishThroughSource(t, js, "first")
			publishThroughSource(t, js, "second")
			if tt.recreated {
				natstest.Check(t, js.DeleteStream(ctx, "ORDERS"))
				natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS"})
			}
			natstest.Check(t, old.Shutdown(ctx))

			to := tt.to(t)
			natstest.Must(embedded.Migrate(ctx, dir, to, tt.replicas))(t)

			got := publishThroughSource(t, natstest.JetStream(t, to), "third")
			if want := []string{"first", "second", "third"}; !slices.Equal(got, want) {
				t.Errorf("the stream with the source has %q, want %q", got, want)
			}
		})
	}
}

// publishThroughSource stores text in ORDERS, and returns the messages of ALL once that has it too.
func publishThroughSource(t *testing.T, js jetstream.JetStream, text string) (all []string) {
	t.Helper()
	ctx := testContext(t)
	natstest.Must(js.Publish(ctx, "ORDERS", []byte(text)))(t)

	stream := natstest.Stream(t, js, "ALL")
	for !slices.Contains(all, text) {
		natstest.Eventually(t, "the next message from the source", func() bool {
			m, err := stream.GetMsg(ctx, uint64(len(all)+1))
			if err == nil {
				all = append(all, string(m.Data))
			}
			return err == nil
		})
	}
	return all
}
