package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// hubAndLeaf starts a server with JetStream in the domain hub, and a leaf node of it without JetStream.
func hubAndLeaf(t *testing.T) (hub, leaf *server.Server) {
	t.Helper()
	o := &server.Options{
		JetStream: true, StoreDir: t.TempDir(), JetStreamDomain: "hub", ServerName: "hub",
		LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT},
	}
	hub = fabric.StartServer(t, o) // and o has the port
	return hub, fabric.StartServer(t, &server.Options{ServerName: "leaf", LeafNode: server.LeafNodeOpts{Remotes: remotes(o.LeafNode.Port)}})
}

// remotes returns what a leaf node must know of a hub on this machine.
func remotes(port int) []*server.RemoteLeafOpts {
	return []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats-leaf", Host: fmt.Sprintf("127.0.0.1:%d", port)}}}}
}

// Clients of a leaf node that knows the hub's domain by itself need none. It lets them in before it is linked.
func TestJoinOnALeafBeforeItsHub(t *testing.T) {
	port := natstest.Must(natstest.FreePort())(t)
	leaf := fabric.StartServer(t, &server.Options{
		ServerName: "leaf", JsAccDefaultDomain: map[string]string{server.DEFAULT_GLOBAL_ACCOUNT: "hub"},
		LeafNode: server.LeafNodeOpts{ReconnectInterval: 50 * time.Millisecond, Remotes: remotes(port)},
	})
	// joins calls waits when Join has asked for JetStream in vain.
	joins := func(ctx context.Context, waits func()) error {
		log := hook(func(line string) {
			if strings.Contains(line, "nobody answers for JetStream yet") {
				waits()
			}
		})
		n, err := fabric.Join(ctx, fabric.Config{Cluster: "c", URL: leaf.ClientURL(), Logger: log.logger()})
		if err == nil {
			err = n.Leave(t.Context())
		}
		return err
	}
	late, end := context.WithCancelCause(within(t, time.Minute))
	if err := joins(late, func() { end(context.DeadlineExceeded) }); !errors.Is(err, fabric.ErrNoJetStream) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Join without a hub = %v, want ErrNoJetStream when ctx ends", err)
	}
	waits, joined := make(chan struct{}), make(chan error, 1)
	go func() { joined <- joins(within(t, time.Minute), func() { close(waits) }) }()
	<-waits
	fabric.StartServer(t, &server.Options{JetStream: true, StoreDir: t.TempDir(), JetStreamDomain: "hub", ServerName: "hub", LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: port}})
	if err := <-joined; err != nil {
		t.Errorf("Join = %v, want a node when the hub is linked", err)
	}
}

// joinAt joins the fabric c in real time, at the server that cfg names. The node leaves when the test ends.
func joinAt(t *testing.T, cfg fabric.Config) *fabric.Node {
	t.Helper()
	cfg.Cluster, cfg.Logger = "c", natstest.Logger(t, string(cfg.PID))
	n := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
	t.Cleanup(func() { leave(t, n) })
	return n
}
