package natstest

import (
	"net"

	"github.com/nats-io/nats.go"
)

// Tap returns a provider of connections over l that passes each write of the client to write first. write
// may modify the bytes.
func (l *Link) Tap(write func([]byte)) nats.InProcessConnProvider { return tapProvider{l, write} }

type tapProvider struct {
	link  *Link
	write func([]byte)
}

func (t tapProvider) InProcessConn() (net.Conn, error) {
	c, err := t.link.InProcessConn()
	return &tappedConn{c, t.write}, err
}

type tappedConn struct {
	net.Conn
	write func([]byte)
}

func (c *tappedConn) Write(b []byte) (int, error) {
	c.write(b)
	return c.Conn.Write(b)
}
