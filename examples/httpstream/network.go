package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// A connection is one stream in each direction. The dialer opens "connect <id>", and the other member answers
// with "accept <id>" or, if it is not listening, with the empty stream "refuse <id>".
const (
	verbConnect = "connect"
	verbAccept  = "accept"
	verbRefuse  = "refuse"
)

// dialTimeout limits a dial, because a member may accept the stream and then crash, or not speak this protocol.
const dialTimeout = 30 * time.Second

var errRefused = errors.New("connection refused: the member is not listening")

// A network dials and accepts connections for one node. It takes all of the node's incoming streams.
type network struct {
	node *fabric.Node

	mu       sync.Mutex // guards the fields below
	listener *listener  // nil before Listen
	dials    map[dialKey]chan *fabric.InStream
}

// A dialKey identifies a dial that waits for its answer.
type dialKey struct {
	peer fabric.PID
	id   string
}

// newNetwork returns the network of node, which works until the node ends.
func newNetwork(node *fabric.Node) *network {
	nw := &network{node: node, dials: map[dialKey]chan *fabric.InStream{}}
	go func() {
		for {
			in, err := node.AcceptStream(node.Context())
			if err != nil {
				return
			}
			if verb, id, _ := strings.Cut(in.Name, " "); verb == verbConnect {
				go nw.answerDial(in, id)
			} else {
				nw.completeDial(in, id)
			}
		}
	}()
	return nw
}

// DialContext connects to the member whose PID is the host in address. It ignores the network and the port.
func (nw *network) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	host, _, _ := strings.Cut(address, ":")
	c, err := nw.dial(ctx, fabric.PID(host))
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", host, err)
	}
	return c, nil
}

func (nw *network) dial(ctx context.Context, to fabric.PID) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	key, answer := dialKey{to, rand.Text()}, make(chan *fabric.InStream, 1)
	nw.mu.Lock()
	nw.dials[key] = answer
	nw.mu.Unlock()
	defer nw.forgetDial(key, answer)

	life, abort := context.WithCancel(nw.node.Context()) // the stream outlives ctx
	out, err := nw.node.OpenStream(life, to, verbConnect+" "+key.id, -1)
	if err == nil {
		err = out.AwaitAccept(ctx) // fails at once if nobody has that PID
	}
	if err == nil {
		select {
		case in := <-answer:
			if strings.HasPrefix(in.Name, verbAccept) {
				return newConn(nw.node.PID(), in, out, abort), nil
			}
			_ = in.Close()
			err = errRefused
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	abort()
	return nil, err
}

// completeDial passes the answer in to the dial that waits for it.
func (nw *network) completeDial(in *fabric.InStream, id string) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	select {
	case nw.dials[dialKey{in.From, id}] <- in:
	default: // the dial has given up
		_ = in.Abort()
	}
}

// forgetDial ends a dial, and aborts an answer that came too late for it.
func (nw *network) forgetDial(key dialKey, answer chan *fabric.InStream) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	delete(nw.dials, key)
	if len(answer) > 0 {
		_ = (<-answer).Abort()
	}
}

// answerDial opens the stream back to the member that has dialed with in.
func (nw *network) answerDial(in *fabric.InStream, id string) {
	nw.mu.Lock()
	l := nw.listener
	nw.mu.Unlock()
	if l == nil || l.ctx.Err() != nil {
		if out, err := nw.node.OpenStream(nw.node.Context(), in.From, verbRefuse+" "+id, 0); err == nil {
			_ = out.Close() // if this fails, the dial times out
		}
		_ = in.Abort()
		return
	}
	life, abort := context.WithCancel(nw.node.Context())
	out, err := nw.node.OpenStream(life, in.From, verbAccept+" "+id, -1)
	if err != nil {
		abort()
		_ = in.Abort()
		return
	}
	c := newConn(nw.node.PID(), in, out, abort)
	select {
	case l.conns <- c:
	case <-l.ctx.Done():
		_ = c.Close()
	}
}

// Listen returns the listener for connections to this node. It replaces any earlier listener.
func (nw *network) Listen() net.Listener {
	l := &listener{pid: nw.node.PID(), conns: make(chan net.Conn)}
	l.ctx, l.cancel = context.WithCancel(nw.node.Context())
	nw.mu.Lock()
	defer nw.mu.Unlock()
	if nw.listener != nil {
		nw.listener.cancel()
	}
	nw.listener = l
	return l
}

type listener struct {
	pid    fabric.PID
	conns  chan net.Conn
	ctx    context.Context // ends when the listener is closed or the node ends
	cancel context.CancelFunc
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.cancel()
	return nil
}

func (l *listener) Addr() net.Addr { return addr(l.pid) }
