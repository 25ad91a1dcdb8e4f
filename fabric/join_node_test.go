package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A bootDialer is the network of a machine that boots: at first it has no names, then no route.
type bootDialer struct {
	server nats.InProcessConnProvider
	tried  atomic.Int32
}

func (d *bootDialer) Dial(string, string) (net.Conn, error) {
	switch n := d.tried.Add(1); {
	case n <= 3:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{Err: "no such host", Name: "nats", IsNotFound: true}}
	case n <= 6:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ENETUNREACH)}
	}
	return d.server.InProcessConn()
}

func TestJoinWhileTheNetworkBoots(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		d := &bootDialer{server: s.Provider()}
		n, err := fabric.Join(t.Context(), fabric.Config{
			Cluster: "c", URL: "nats://127.0.0.1", NATS: []nats.Option{nats.SetCustomDialer(d)}, Logger: natstest.Logger(t, "a"),
		})
		if err != nil {
			t.Fatalf("Join after %d attempts: %v", d.tried.Load(), err)
		}
		leave(t, n)
	})
}

// The hub of a leaf node is linked some time after the leaf node lets its clients in.
func TestJoinBeforeTheHubIsLinked(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := fabric.Config{Cluster: "c", Domain: "hub", NATS: s.Link().Options(), Logger: natstest.Logger(t, "a")}
		short := within(t, 10*time.Second)
		_, err := fabric.Join(short, cfg)
		if !errors.Is(err, fabric.ErrNoJetStream) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Join = %v, want ErrNoJetStream when ctx ends", err)
		}
		time.AfterFunc(time.Minute, func() {
			s.Tune(func(o *server.Options) { o.JetStreamDomain = "hub" })
			s.Restart()
		})
		n, err := fabric.Join(t.Context(), cfg)
		if err != nil {
			t.Fatalf("Join = %v, want a node when the domain answers", err)
		}
		leave(t, n)
	})
}

// Underscores in names keep fabrics apart that would else have one bucket.
func TestUnderscores(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		in := func(cluster, env string) func(*fabric.Config) {
			return func(c *fabric.Config) { c.Cluster, c.Env = cluster, env }
		}
		one, other := join(t, s, "x", in("a_b", "c")), join(t, s, "x", in("a", "b_c"))
		await(t, one, "x")
		await(t, other, "x")
		if one.Incarnation() == other.Incarnation() {
			t.Error("two fabrics have one bucket")
		}
	})
}

func TestLeaseOfFractionsOfAMillisecond(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n := join(t, s, "a", leaseOf(1500*time.Millisecond+500*time.Microsecond))
		await(t, n, "a")
	})
}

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
		log := logHook(func(line string) {
			if strings.Contains(line, "JetStream does not respond yet") {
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
