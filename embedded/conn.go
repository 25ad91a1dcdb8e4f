package embedded

import (
	"bytes"
	"net"
	"sync"
)

// handshakeWrites is how often nats.go writes before it reads an answer: once for CONNECT, once for
// PING.
const handshakeWrites = 2

// pipeConn is a client's end of a connection inside the process. Its first writes do not wait until the
// server reads them, because a pipe has no buffer. Without this, a server that refuses the client
// writes the reason while the client still writes, and neither of them reads. After ten seconds the
// server gives up, and the reason is lost.
type pipeConn struct {
	net.Conn

	mu          sync.Mutex // guards the fields below
	asyncWrites int        // writes that did not wait
	last        chan error // gets the outcome of the last early write; nil once it is known
}

// Write writes b, in the background during the handshake. If an earlier write has failed, Write
// returns its error.
func (c *pipeConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.asyncWrites < handshakeWrites {
		c.asyncWrites++
		before, last := c.last, make(chan error, 1)
		c.last = last
		b := bytes.Clone(b)
		go func() { // ends at the latest when the connection is closed
			last <- c.writeAfter(before, b)
		}()
		return len(b), nil
	}
	if c.last != nil {
		err := <-c.last
		c.last = nil
		if err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(b)
}

// writeAfter writes b after the write before it has succeeded.
func (c *pipeConn) writeAfter(before chan error, b []byte) error {
	if before != nil {
		if err := <-before; err != nil {
			return err
		}
	}
	_, err := c.Conn.Write(b)
	return err
}
