package cli

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A counter counts the connections to a server in this process.
type counter struct {
	nats.InProcessConnProvider
	n atomic.Int32
}

func (c *counter) InProcessConn() (net.Conn, error) {
	c.n.Add(1)
	return c.InProcessConnProvider.InProcessConn()
}

// Join makes one connection, and the node can make another one later.
func TestJoinConnectsOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := &App{Log: slog.New(slog.DiscardHandler), Opts: Options{Cluster: "c", TTL: fabric.DefaultLease, Timeout: time.Minute, Quiet: true}}
		server := &counter{InProcessConnProvider: s.Provider()}
		node, err := a.Join(t.Context(), a.Config(Endpoint{NATS: []nats.Option{nats.InProcessServer(server)}}, false))
		if err != nil {
			t.Fatal(err)
		}
		defer node.Leave(context.WithoutCancel(t.Context()))
		if n := server.n.Load(); n != 1 {
			t.Errorf("Join made %d connections", n)
		}
		js, err := node.JetStream(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		js.Conn().Close()
	})
}
