package conn

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// A Gate keeps nats.go from dropping messages on a connection that the node owns. While the channel from
// nats.go to the node holds more than gateHigh messages, the gate is shut: nothing is read from the socket.
// One read brings at most 32 KiB, which is fewer than 1500 messages, and TLS keeps a few records back. So a
// channel of GateCap is never full. The node's dispatcher waits for a receiver for a quarter of a second at
// most, so a pause is short. Meanwhile the server's queue holds the messages that arrive. Bursts are no faster
// with a longer channel, and each node would need more memory. The zero Gate is open until Watch is called.
//
// A Gate also detects a dead connection, because nothing arrives on it. nats.go detects one by a ping whose
// answer is late. But an answer may also be late because it waits in the server, behind messages that the
// node has yet to read: for seconds on a busy machine. The gate pings the server only if nothing arrived for
// longer than the time between two renewals of a lease. If a thousand processes pinged each second, this
// would cost a server more than their leases.
type Gate struct {
	Ping   time.Duration // how long the gate waits for the answer to its ping; 0: it never pings
	nc     atomic.Pointer[nats.Conn]
	ch     atomic.Pointer[chan *nats.Msg]
	mu     sync.Mutex    // guards the field below
	opened chan struct{} // closed when the dispatcher has emptied the channel; nil if nobody waits
	shut   atomic.Bool   // a reader waits
	mute   *muteDialer   // refuses some addresses; nil if the program has a dialer of its own, or chooses the servers
}

const (
	GateCap  = 4096
	gateHigh = 1800
	// PingEvery times Gate.Ping is the interval at which nats.go itself pings. These pings detect a server
	// that still sends but no longer receives.
	PingEvery = 48
)

// Watch makes the gate shut whenever *ch is nearly full.
func (g *Gate) Watch(ch *chan *nats.Msg) { g.ch.Store(ch) }

// Attach tells the gate which connection it guards, so that the gate can ping the server. The connection may break at
// once. So Attach also tells the dialer of it, and does not leave this to nats.go, which tells of a first connection
// in a goroutine of its own.
func (g *Gate) Attach(nc *nats.Conn) {
	g.nc.Store(nc)
	if g.mute != nil {
		g.mute.connected()
	}
}

// IsShut reports whether the reader waits.
func (g *Gate) IsShut() bool { return g.shut.Load() }

// full returns a channel that is closed when reading may go on, or nil if it may go on now.
func (g *Gate) full() <-chan struct{} {
	ch := g.ch.Load()
	if ch == nil || len(*ch) <= gateHigh {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.opened == nil {
		g.opened = make(chan struct{})
	}
	g.shut.Store(true)
	if len(*ch) <= gateHigh { // emptied since, perhaps before shut could be seen
		g.open()
		return nil
	}
	return g.opened
}

// Drained opens the gate. The dispatcher calls it when it has emptied the channel.
func (g *Gate) Drained() {
	if g.shut.Load() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.open()
	}
}

// open lets the reader go on. The caller holds g.mu.
func (g *Gate) open() {
	g.shut.Store(false)
	if g.opened != nil {
		close(g.opened)
		g.opened = nil
	}
}

// Remove leaves the gate open for good.
func (g *Gate) Remove() {
	g.ch.Store(nil)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.open()
}

// A gatedConn is a socket that is read only while the gate is open.
type gatedConn struct {
	net.Conn
	gate    *Gate
	once    sync.Once
	closed  chan struct{}
	bounded atomic.Bool  // nats.go or TLS has set a deadline for reads
	unheard atomic.Int64 // bytes that were written since the last read or ping
	start   time.Time
	due     atomic.Int64 // the gate's deadline for reads, in ns since start; 0: there is none
}

func (g *Gate) wrap(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &gatedConn{Conn: conn, gate: g, closed: make(chan struct{}), start: time.Now()}, nil
}

func (c *gatedConn) Read(p []byte) (int, error) {
	for wait := c.gate.full(); wait != nil; wait = c.gate.full() {
		select {
		case <-wait:
		case <-c.closed:
			return 0, net.ErrClosed
		}
	}
	began, limit := time.Since(c.start), c.gate.Ping*7/4
	for {
		if err := c.expect(began, limit); err != nil {
			return 0, err
		}
		n, err := c.Conn.Read(p)
		switch silent := n == 0 && !c.bounded.Load() && errors.Is(err, os.ErrDeadlineExceeded); {
		case !silent:
			c.unheard.Store(0)
			return n, err
		case c.due.Swap(0) < int64(began+limit): // the deadline of an earlier read
		case limit == c.gate.Ping:
			c.giveUp()
			return n, err
		default:
			// One silent read does not prove that the connection is dead: perhaps there were no messages, or this
			// process stood still.
			c.gate.ask()
			began, limit = time.Since(c.start), c.gate.Ping
		}
	}
}

// pingBytes is how much may be written without a ping, while nothing is read.
const pingBytes = 1 << 20

// Write puts a ping between long runs of bytes. On a narrow link, the system may hold the bytes of many seconds, and a
// single ping would wait behind all of them. The answers to these pings show that the bytes are moving.
func (c *gatedConn) Write(p []byte) (int, error) {
	if c.gate.Ping > 0 && c.unheard.Add(int64(len(p))) >= pingBytes {
		c.unheard.Store(0)
		c.gate.ask()
	}
	return c.Conn.Write(p)
}

// giveUp closes the socket. nats.go could not do this, because a writer that waits for the server may hold
// the lock of nats.go. giveUp drops the bytes that the system could not send yet. Otherwise the system would
// try for minutes, and if it succeeded, messages would arrive late, after those of the next connection.
func (c *gatedConn) giveUp() {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = c.Conn.Close()
}

// expect sets a deadline for a read that began at a time and may be silent for limit, unless nats.go or TLS
// has set one. Setting a deadline takes long. So expect keeps the deadline of an earlier read, unless that
// deadline is near. When the earlier deadline passes, Read sets a new one and goes on.
func (c *gatedConn) expect(began, limit time.Duration) error {
	if c.gate.Ping <= 0 || c.bounded.Load() || c.due.Load() > int64(began+limit/2) {
		return nil
	}
	c.due.Store(int64(began + limit))
	return c.Conn.SetReadDeadline(c.start.Add(began + limit))
}

// ask pings the server. It does not wait for the answer, because a writer may hold nats.go's lock.
func (g *Gate) ask() {
	nc := g.nc.Load()
	if nc == nil {
		return
	}
	go func() {
		if nc.IsConnected() {
			_ = nc.FlushTimeout(g.Ping) // the next read shows whether the server answers in time
		}
	}()
}

func (c *gatedConn) SetDeadline(t time.Time) error {
	c.bounded.Store(!t.IsZero())
	c.due.Store(0)
	return c.Conn.SetDeadline(t)
}

func (c *gatedConn) SetReadDeadline(t time.Time) error {
	c.bounded.Store(!t.IsZero())
	c.due.Store(0)
	return c.Conn.SetReadDeadline(t)
}

func (c *gatedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// Install changes o so that every connection that is made with it passes the gate. If the caller has set
// PingInterval, nats.go pings at that interval, and the gate closes a connection that has been silent for
// 2.75 times the interval.
func (g *Gate) Install(o *nats.Options) {
	if o.PingInterval != PingEvery*g.Ping {
		g.Ping = o.PingInterval
	}
	if o.InProcessServer != nil {
		o.InProcessServer = gatedServer{o.InProcessServer, g}
	}
	dialer := o.CustomDialer
	if dialer == nil {
		d := net.Dialer{Timeout: o.Timeout}
		if o.Dialer != nil {
			d = *o.Dialer
		}
		m := newMuteDialer(d)
		dialer = m
		if o.ReconnectToServerCB == nil {
			g.mute = m
			users := o.ReconnectedCB
			o.ReconnectedCB = func(nc *nats.Conn) {
				m.connected()
				if users != nil {
					users(nc)
				}
			}
		}
	}
	o.CustomDialer = gatedDialer{dialer, g}
}

type gatedServer struct {
	nats.InProcessConnProvider
	gate *Gate
}

func (s gatedServer) InProcessConn() (net.Conn, error) {
	conn, err := s.InProcessConnProvider.InProcessConn()
	if err == nil && conn.LocalAddr().Network() == "pipe" { // a program's own provider may return any connection
		conn = &pipe{Conn: conn}
	}
	return s.gate.wrap(conn, err)
}

type gatedDialer struct {
	nats.CustomDialer
	gate *Gate
}

func (d gatedDialer) Dial(network, address string) (net.Conn, error) {
	return d.gate.wrap(d.CustomDialer.Dial(network, address))
}

// SkipTLSHandshake returns what the caller's dialer returns, or false if that dialer has no such method.
func (d gatedDialer) SkipTLSHandshake() bool {
	s, ok := d.CustomDialer.(interface{ SkipTLSHandshake() bool })
	return ok && s.SkipTLSHandshake()
}
