package embedded_test

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// runWithServer and runWithoutServer are the two programs of docs/embedded-server.md, which quotes
// them. secrets is the directory that Init has written.
func runWithServer(ctx context.Context, secrets, store string, work func(context.Context, *fabric.Node) error) error {
	srv, err := embedded.Start(ctx, embedded.Config{Credentials: filepath.Join(secrets, "server.json"), StoreDir: store})
	if err != nil {
		return err
	}
	defer srv.Shutdown(ctx)

	node, err := fabric.Join(ctx, fabric.Config{Cluster: "shop", NATS: []nats.Option{nats.InProcessServer(srv)}})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)
	return work(ctx, node)
}

func runWithoutServer(ctx context.Context, secrets string, work func(context.Context, *fabric.Node) error) error {
	node, err := fabric.Join(ctx, fabric.Config{Cluster: "shop", Login: login.Context(filepath.Join(secrets, "client.json"))})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)
	return work(ctx, node)
}

// The host's address is on loopback here, but the other process logs in over TLS as any host would.
func TestOneProgramServesOtherHosts(t *testing.T) {
	t.Parallel()
	secrets := filepath.Dir(initFiles(t, freeAddrs(t, 1)...).Server)

	natstest.Check(t, runWithServer(testContext(t), secrets, t.TempDir(), func(ctx context.Context, host *fabric.Node) error {
		natstest.Check(t, runWithoutServer(ctx, secrets, func(ctx context.Context, other *fabric.Node) error {
			return other.SendMsg(ctx, &fabric.Message{To: host.PID(), Mode: fabric.Acked, Data: []byte("hello")})
		}))
		if got := natstest.Must(host.Receive(ctx))(t); string(got.Data) != "hello" {
			t.Errorf("the host received %q, want hello", got.Data)
		}
		return nil
	}))
}
