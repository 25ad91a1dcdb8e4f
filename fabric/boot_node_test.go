package fabric_test

import (
	"context"
	"errors"
	"net"
	"os"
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
