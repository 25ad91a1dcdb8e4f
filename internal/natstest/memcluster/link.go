package memcluster

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A client with [Link.Options] needs one of these URLs. They decide only when it reconnects: at
// once if it knows another address, and otherwise after a delay.
const (
	URLs            = "nats://s0.invalid,nats://s1.invalid,nats://s2.invalid"
	LoadBalancerURL = "nats://balancer.invalid"
)

var errAllDown = errors.New("memcluster: no server accepts clients")

// A Link is the network path of one process. Its connections go to the process's own server while
// that runs, and otherwise to the next one. It can be delayed and cut like any [natstest.Link].
type Link struct {
	*natstest.Link
	server atomic.Int64
}

// Link returns a new path for a process whose own server is home.
func (c *Cluster) Link(home int) *Link {
	l := &Link{}
	l.server.Store(int64(home))
	l.Link = natstest.NewLink(c.t, func() (net.Conn, error) {
		conn, server, err := c.dial(home)
		if err == nil {
			l.server.Store(int64(server))
		}
		return conn, err
	})
	return l
}

// Server returns the server of the link's latest connection.
func (l *Link) Server() int { return int(l.server.Load()) }

// Options returns the options of a client that connects over l. They keep the client's own settings
// for pings and reconnects, and a node treats the servers as remote ones.
func (l *Link) Options() []nats.Option {
	return []nats.Option{nats.SetCustomDialer(linkDialer{l}), nats.SkipHostLookup()}
}

type linkDialer struct{ link *Link }

func (d linkDialer) Dial(string, string) (net.Conn, error) { return d.link.InProcessConn() }

// Connect returns a plain client of server home, which is closed when the test ends. It notices a
// silent server, and reconnects without end: see [natstest.FastOptions].
func (c *Cluster) Connect(home int) *nats.Conn {
	c.t.Helper()
	nc, err := nats.Connect(URLs, append(natstest.FastOptions(), c.Link(home).Options()...)...)
	if err != nil {
		c.t.Fatalf("memcluster: connect: %v", err)
	}
	c.t.Cleanup(nc.Close)
	return nc
}

// dial connects to the first server from home on that accepts clients.
func (c *Cluster) dial(home int) (conn net.Conn, server int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for offset := range Size {
		h := c.hosts[(home+offset)%Size]
		if h.state != running {
			continue
		}

		conn, err := h.srv.InProcessConn()
		if err != nil {
			return nil, 0, err
		}
		s := &socket{Conn: conn, closed: make(chan struct{})}
		h.sockets = append(h.sockets, s)
		return s, h.index, nil
	}
	return nil, 0, errAllDown
}

// A socket is a link's connection to a server, whose host can fall silent.
type socket struct {
	net.Conn
	handshakeDone atomic.Bool
	silent        atomic.Bool

	closeOnce sync.Once
	closed    chan struct{}
}

// silence makes the socket discard everything until it is closed. During the handshake it closes
// the socket instead, because the client waits with its lock held, which would stop fake time.
func (s *socket) silence() {
	if !s.handshakeDone.Load() {
		s.Close()
		return
	}
	s.silent.Store(true)
}

func (s *socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if s.silent.Load() {
		<-s.closed
		return 0, io.EOF
	}
	if !s.handshakeDone.Load() && bytes.Contains(b[:n], []byte("PONG\r\n")) {
		s.handshakeDone.Store(true)
	}
	return n, err
}

func (s *socket) Write(b []byte) (int, error) {
	if s.silent.Load() {
		return len(b), nil
	}
	n, err := s.Conn.Write(b)
	if s.silent.Load() { // the server has ended meanwhile, which the client must not learn
		return len(b), nil
	}
	return n, err
}

func (s *socket) Close() error {
	s.closeOnce.Do(func() { close(s.closed) })
	return s.Conn.Close()
}

func (s *socket) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}
