package conn

import (
	"net"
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
// A Gate also puts a watchedConn on each socket.
type Gate struct {
	PingTimeout time.Duration // how long the gate waits for the answer to its ping; 0: it never pings
	nc          atomic.Pointer[nats.Conn]
	ch          atomic.Pointer[chan *nats.Msg]
	mu          sync.Mutex      // guards the field below
	resumed     chan struct{}   // closed when the dispatcher has emptied the channel; nil if nobody waits
	paused      atomic.Bool     // a reader waits
	dialer      *fastFailDialer // refuses some addresses; nil if the program has a dialer of its own, or chooses the servers
}

const (
	GateCap       = 4096
	highWaterMark = 1800
	// ClientPingFactor times Gate.Ping is the interval at which nats.go itself pings. These pings detect a server
	// that still sends but no longer receives.
	ClientPingFactor = 48
)

// Watch makes the gate shut whenever *ch is nearly full.
func (g *Gate) Watch(ch *chan *nats.Msg) { g.ch.Store(ch) }

// Attach tells the gate which connection it guards, so that the gate can ping the server. The connection may break at
// once. So Attach also tells the dialer of it, and does not leave this to nats.go, which tells of a first connection
// in a goroutine of its own.
func (g *Gate) Attach(nc *nats.Conn) {
	g.nc.Store(nc)
	if g.dialer != nil {
		g.dialer.markConnected()
	}
}

// Paused reports whether the reader waits.
func (g *Gate) Paused() bool { return g.paused.Load() }

// pauseIfFull returns a channel that is closed when reading may go on, or nil if it may go on now.
func (g *Gate) pauseIfFull() <-chan struct{} {
	ch := g.ch.Load()
	if ch == nil || len(*ch) <= highWaterMark {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.resumed == nil {
		g.resumed = make(chan struct{})
	}
	g.paused.Store(true)
	if len(*ch) <= highWaterMark { // emptied since, perhaps before shut could be seen
		g.resume()
		return nil
	}
	return g.resumed
}

// Drained opens the gate. The dispatcher calls it when it has emptied the channel.
func (g *Gate) Drained() {
	if g.paused.Load() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.resume()
	}
}

// resume lets the reader go on. The caller holds g.mu.
func (g *Gate) resume() {
	g.paused.Store(false)
	if g.resumed != nil {
		close(g.resumed)
		g.resumed = nil
	}
}

// Disable leaves the gate open for good.
func (g *Gate) Disable() {
	g.ch.Store(nil)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.resume()
}

// wrap returns conn behind the gate.
func (g *Gate) wrap(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &gatedConn{Conn: &livenessConn{Conn: conn, gate: g, start: time.Now()}, gate: g, closed: make(chan struct{})}, nil
}

// A gatedConn is a socket that is read only while the gate is open.
type gatedConn struct {
	net.Conn
	gate   *Gate
	once   sync.Once
	closed chan struct{}
}

func (c *gatedConn) Read(p []byte) (int, error) {
	for wait := c.gate.pauseIfFull(); wait != nil; wait = c.gate.pauseIfFull() {
		select {
		case <-wait:
		case <-c.closed:
			return 0, net.ErrClosed
		}
	}
	return c.Conn.Read(p)
}

func (c *gatedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// Install changes o so that every connection that is made with it passes the gate. If the caller has set
// PingInterval, nats.go pings at that interval, and the gate closes a connection that has been silent for
// 2.75 times the interval.
func (g *Gate) Install(o *nats.Options) {
	if o.PingInterval != ClientPingFactor*g.PingTimeout {
		g.PingTimeout = o.PingInterval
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
		m := newFastFailDialer(d)
		dialer = m
		if o.ReconnectToServerCB == nil {
			g.dialer = m
			userHandler := o.ReconnectedCB
			o.ReconnectedCB = func(nc *nats.Conn) {
				m.markConnected()
				if userHandler != nil {
					userHandler(nc)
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
	return s.gate.wrap(s.InProcessConnProvider.InProcessConn())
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
