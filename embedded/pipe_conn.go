package embedded

import (
	"bytes"
	"net"
	"sync"
)

// handshakeWrites is the number of writes that nats.go makes before it reads a reply: CONNECT and PING.
const handshakeWrites = 2

// A pipeConn is the client's end of an in-process connection. It makes the handshake writes asynchronous,
// because a net.Pipe has no buffer. Otherwise a server that rejects the client would write the reason while
// the client is still writing, and both would block. The server would give up after ten seconds, and the
// reason would be lost.
type pipeConn struct {
	net.Conn

	mu          sync.Mutex // guards the fields below
	asyncWrites int        // number of asynchronous writes so far
	last        chan error // receives the result of the last asynchronous write; nil once it has been read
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
		go func() { // exits when the connection closes, at the latest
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

// writeAfter waits for the result of the previous write, and writes b if that write succeeded.
func (c *pipeConn) writeAfter(before chan error, b []byte) error {
	if before != nil {
		if err := <-before; err != nil {
			return err
		}
	}
	_, err := c.Conn.Write(b)
	return err
}
