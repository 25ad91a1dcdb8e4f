package natstest

import (
	"bytes"
	"net"
	"sync"

	"github.com/nats-io/nats.go"
)

// An UnsubscribeWatch connects one client, and notes whether the server has confirmed all of that
// client's unsubscribes. A client that closes its connection before that can make a NATS cluster
// forget the subscriptions of other clients.
type UnsubscribeWatch struct {
	Server nats.InProcessConnProvider

	mu           sync.Mutex // guards the fields below
	unsubscribes int
	pings, pongs int
	neededPongs  int // the last of these follows the last unsubscribe
}

// InProcessConn implements [nats.InProcessConnProvider].
func (w *UnsubscribeWatch) InProcessConn() (net.Conn, error) {
	c, err := w.Server.InProcessConn()
	if err != nil {
		return nil, err
	}
	return &watchedConn{Conn: c, watch: w}, nil
}

// Confirmed reports whether the client has unsubscribed, and has had the reply to a later ping.
func (w *UnsubscribeWatch) Confirmed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.unsubscribes > 0 && w.pongs >= w.neededPongs
}

type watchedConn struct {
	net.Conn
	watch *UnsubscribeWatch
}

func (c *watchedConn) Write(p []byte) (int, error) {
	w := c.watch
	w.mu.Lock()
	for line := range bytes.Lines(p) {
		switch {
		case bytes.HasPrefix(line, []byte("UNSUB ")):
			w.unsubscribes++
			w.neededPongs = w.pings + 1
		case bytes.HasPrefix(line, []byte("PING\r\n")):
			w.pings++
		}
	}
	w.mu.Unlock()
	return c.Conn.Write(p)
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.watch.mu.Lock()
	defer c.watch.mu.Unlock()
	c.watch.pongs += bytes.Count(p[:n], []byte("PONG\r\n"))
	return n, err
}
