package conn

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// A livenessConn is a socket that closes itself when the server has gone silent. nats.go detects a dead connection by a
// ping whose answer is late. But an answer may also be late because it waits behind messages: for seconds on a busy
// machine or a narrow link. So a watchedConn takes every byte that arrives as a sign of life. It pings the server only
// if nothing arrived for longer than the time between two renewals of a lease. If a thousand processes pinged each
// second, this would cost a server more than their leases.
type livenessConn struct {
	net.Conn
	gate             *Gate
	start            time.Time
	externalDeadline atomic.Bool  // nats.go or TLS has set a deadline for reads
	readDeadline     atomic.Int64 // the deadline for reads that expect has set, in ns since start; 0: there is none
	bytesSincePing   atomic.Int64 // bytes that were written since the last read or ping
}

func (c *livenessConn) Read(p []byte) (int, error) {
	n, silent, err := c.readWithin(p, c.gate.PingTimeout*7/4)
	if silent { // perhaps there were no messages, or this process stood still
		c.gate.ping()
		n, silent, err = c.readWithin(p, c.gate.PingTimeout)
	}
	if silent {
		c.abort()
	}
	c.bytesSincePing.Store(0)
	return n, err
}

// readWithin reads. silent is true if nothing has come within limit.
func (c *livenessConn) readWithin(p []byte, limit time.Duration) (n int, silent bool, err error) {
	for began := time.Since(c.start); ; {
		if err := c.armDeadline(began, limit); err != nil {
			return 0, false, err
		}
		n, err = c.Conn.Read(p)
		if n > 0 || c.externalDeadline.Load() || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, false, err
		}
		if due := c.readDeadline.Swap(0); due >= int64(began+limit) { // otherwise it was the deadline of an earlier read
			return 0, true, err
		}
	}
}

// maxBytesWithoutPing is how much may be written without a ping, while nothing is read.
const maxBytesWithoutPing = 1 << 20

// Write puts a ping between long runs of bytes. On a narrow link, the system may hold the bytes of many seconds, and a
// single ping would wait behind all of them. The answers to these pings show that the bytes are moving.
func (c *livenessConn) Write(p []byte) (int, error) {
	if c.gate.PingTimeout > 0 && c.bytesSincePing.Add(int64(len(p))) >= maxBytesWithoutPing {
		c.bytesSincePing.Store(0)
		c.gate.ping()
	}
	return c.Conn.Write(p)
}

// abort closes the socket. nats.go could not do this, because a writer that waits for the server may hold
// the lock of nats.go. giveUp drops the bytes that the system could not send yet. Otherwise the system would
// try for minutes, and if it succeeded, messages would arrive late, after those of the next connection.
func (c *livenessConn) abort() {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = c.Conn.Close()
}

// armDeadline sets a deadline for a read that began at a time and may be silent for limit, unless nats.go or TLS
// has set one. Setting a deadline takes long. So expect keeps the deadline of an earlier read, unless that
// deadline would wake an idle process between two renewals. When it passes, readWithin sets a new one and goes on.
func (c *livenessConn) armDeadline(began, limit time.Duration) error {
	if c.gate.PingTimeout <= 0 || c.externalDeadline.Load() || c.readDeadline.Load() > int64(began+limit*7/8) {
		return nil
	}
	c.readDeadline.Store(int64(began + limit))
	return c.Conn.SetReadDeadline(c.start.Add(began + limit))
}

// ping pings the server. It does not wait for the answer, because a writer may hold nats.go's lock.
func (g *Gate) ping() {
	nc := g.nc.Load()
	if nc == nil {
		return
	}
	go func() {
		if nc.IsConnected() {
			_ = nc.FlushTimeout(g.PingTimeout) // the next read shows whether the server answers in time
		}
	}()
}

func (c *livenessConn) SetDeadline(t time.Time) error {
	c.externalDeadline.Store(!t.IsZero())
	c.readDeadline.Store(0)
	return c.Conn.SetDeadline(t)
}

func (c *livenessConn) SetReadDeadline(t time.Time) error {
	c.externalDeadline.Store(!t.IsZero())
	c.readDeadline.Store(0)
	return c.Conn.SetReadDeadline(t)
}
