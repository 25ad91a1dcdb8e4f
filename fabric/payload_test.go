package fabric

import (
	"bufio"
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A lateDialer's connections are slow to bring what the server says after its first PONG: the
// limits of the account.
type lateDialer struct{ net.Dialer }

func (d *lateDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := d.Dialer.Dial(network, address)
	return &lateConn{Conn: conn, r: bufio.NewReader(conn), greet: "-"}, err
}

type lateConn struct {
	net.Conn
	r     *bufio.Reader
	greet string // the last line, until the connection is made; "-" before the first
}

func (c *lateConn) Read(p []byte) (n int, err error) {
	switch c.greet {
	case "":
		return c.r.Read(p)
	case "PONG\r\n":
		time.Sleep(20 * time.Millisecond)
		c.greet = ""
		return c.r.Read(p)
	}
	c.greet, err = c.r.ReadString('\n')
	return copy(p, c.greet), err
}

// TestAccountPayload: the server tells the limit of an account a moment after a client is
// connected again, and closes the connection for good on which there was more.
func TestAccountPayload(t *testing.T) {
	s := natstest.Start(t, func(o *server.Options) {
		conf := `no_auth_user: u, accounts { A { jetstream: enabled, users: [{user: u, password: p}], limits: {max_payload: 65536} } }`
		natstest.Check(t, o.ProcessConfigString(conf))
	})
	ctx := deadline(t)
	n, err := Join(ctx, Config{Cluster: "c", PID: "a", URL: s.URL(), NATS: []nats.Option{nats.SetCustomDialer(&lateDialer{})}})
	natstest.Check(t, err)
	defer n.Leave(context.WithoutCancel(ctx))
	natstest.Check(t, n.conn.NC.ForceReconnect())
	for n.conn.NC.Stats().Reconnects == 0 {
		time.Sleep(time.Millisecond)
	}
	natstest.Check(t, n.Send(ctx, "b", make([]byte, 70_000)))
	if err := errors.Join(n.Publish(ctx, "news", make([]byte, 70_000)), n.Flush(ctx)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Publish: %v", err)
	}
	if err := n.conn.NC.Flush(); err != nil || n.Context().Err() != nil {
		t.Errorf("the node has ended: %v: %v", context.Cause(n.Context()), n.conn.NC.LastError())
	}
}
