package conn

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// tests/security has the rules, with a custom dialer. This test uses real sockets and the redialer.
func TestReconnectSkipsAListedStandaloneServer(t *testing.T) {
	natstest.Medium(t)
	standalone := natstest.Start(t, func(o *server.Options) { o.JetStreamDomain = "hub" })
	leaf := natstest.Start(t, func(o *server.Options) { o.JetStreamDomain = "site" })
	cn := natstest.Must(Dial(natstest.Within(t, 10*time.Second), Config{
		URL: standalone.URL() + "," + leaf.URL(), Domain: "hub", OnCluster: true,
		Subjects: wire.NewSubjects("c", "e", "a"), Lease: time.Second, Logger: natstest.Logger(t, "a"),
	}))(t)
	defer cn.Close()

	for reconnects := range uint64(3) {
		cn.Reconnect()
		natstest.Eventually(t, "a reconnect", func() bool { return cn.NC.IsConnected() && cn.NC.Stats().Reconnects > reconnects })

		if got, want := cn.NC.ConnectedUrl(), leaf.URL(); got != want {
			t.Fatalf("connected to %s, want %s", got, want)
		}
	}
}
