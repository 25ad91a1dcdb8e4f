package main

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// An addr is the address of a member, which is its PID.
type addr fabric.PID

func (addr) Network() string  { return "fabric" }
func (a addr) String() string { return string(a) }

// lingerTimeout is how long a closed conn waits for the peer to read what was written.
const lingerTimeout = 30 * time.Second

// A conn is a net.Conn over two streams. A net.Conn needs deadlines that interrupt a call and leave the
// connection usable, which streams do not have. So each direction goes through a net.Pipe, which does.
type conn struct {
	local, remote addr
	reader        net.Conn // receives what arrives on in
	writer        net.Conn // its bytes are copied to the outgoing stream
	in            *fabric.InStream
	abortOut      context.CancelFunc
	readErr       atomic.Pointer[error] // why in ended, unless the peer closed it normally
}

// newConn returns a conn that owns in and out. abortOut cancels the context of out.
func newConn(self fabric.PID, in *fabric.InStream, out *fabric.OutStream, abortOut context.CancelFunc) *conn {
	reader, fromStream := net.Pipe()
	writer, toStream := net.Pipe()
	c := &conn{local: addr(self), remote: addr(in.From), reader: reader, writer: writer, in: in, abortOut: abortOut}
	go c.copyIn(fromStream)
	go c.copyOut(out, toStream)
	return c
}

// copyBufferSize is smaller than io.Copy's default, because each of thousands of connections has two buffers.
const copyBufferSize = 16 << 10

func (c *conn) copyIn(pipe net.Conn) {
	if _, err := io.CopyBuffer(pipe, c.in, make([]byte, copyBufferSize)); err != nil {
		c.readErr.Store(&err)
	}
	_ = pipe.Close()
	_ = c.in.Close()
}

func (c *conn) copyOut(out *fabric.OutStream, pipe net.Conn) {
	defer c.abortOut()
	// After an error, closing the pipe makes Write fail. As with TCP, nobody learns of an error after Close.
	_, _ = io.CopyBuffer(out, pipe, make([]byte, copyBufferSize))
	_ = pipe.Close()
	_ = out.Close()
}

// Read returns io.EOF only if the peer has closed the connection. If the peer has left or crashed, the error
// wraps fabric.ErrStreamAborted.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.reader.Read(p)
	if cause := c.readErr.Load(); cause != nil && errors.Is(err, io.EOF) {
		err = *cause
	}
	return n, err
}

func (c *conn) Write(p []byte) (int, error) { return c.writer.Write(p) }

// Close returns at once. What was written is still delivered, for up to lingerTimeout.
func (c *conn) Close() error {
	time.AfterFunc(lingerTimeout, c.abortOut)
	return errors.Join(c.writer.Close(), c.reader.Close(), c.in.Close())
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// A pipe refuses a deadline only if one of its ends is closed. No call can block then, so the two methods below
// ignore that error: the peer's closing must not make them fail.

func (c *conn) SetReadDeadline(t time.Time) error {
	_ = c.reader.SetReadDeadline(t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	_ = c.writer.SetWriteDeadline(t)
	return nil
}
