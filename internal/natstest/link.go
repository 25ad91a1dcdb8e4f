package natstest

import (
	"bytes"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

var errCut = errors.New("natstest: link is cut")

// A Link is a network path to a server that can be cut and healed, for [nats.InProcessServer]. Like a
// network, it accepts all bytes at once and keeps their order. While it is cut, it holds them back, and
// neither side is notified.
//
//	               Cut          CutReplies     Kill        Heal
//	to the server  held         flows          discarded   delivered
//	to the client  held         held           discarded   delivered
//	connections    stay open    stay open      closed      -
//	new ones       refused      refused        -           accepted
//
// As with TCP, bytes that a client has written into a cut link may reach the server after the client has
// abandoned the connection, because Heal delivers them. Call Kill before Heal to lose them.
type Link struct {
	dial func() (net.Conn, error)
	wg   sync.WaitGroup

	mu             sync.Mutex // guards the fields below; never held while blocking
	up             bool       // bytes to the server flow
	down           bool       // bytes to the client flow
	closed         bool
	delay          time.Duration
	rate           int
	handshakeDelay time.Duration
	pipes          map[*pipe]struct{}
}

var _ nats.InProcessConnProvider = (*Link)(nil)

func newLink(dial func() (net.Conn, error)) *Link {
	return &Link{dial: dial, up: true, down: true, pipes: make(map[*pipe]struct{})}
}

// InProcessConn returns a connection to the server, or an error while the link is
// cut or the server is down.
func (l *Link) InProcessConn() (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.up || !l.down || l.closed {
		return nil, errCut
	}
	srv, err := l.dial()
	if err != nil {
		return nil, err
	}
	client, end := net.Pipe()
	p := &pipe{client: end, server: srv, up: newQueue("PING\r\n"), down: newQueue("PONG\r\n")}
	p.down.delay, p.down.rate, p.up.rate = l.delay, l.rate, l.rate
	p.down.handshakeDelay = l.handshakeDelay
	l.pipes[p] = struct{}{}
	l.wg.Go(func() {
		p.run()
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.pipes, p)
	})
	return client, nil
}

// Cut stops all bytes in both directions. Only missing pings reveal it.
func (l *Link) Cut() { l.set(false, false) }

// CutReplies stops only the bytes from the server to the client. The server still handles requests, but its
// replies do not arrive.
func (l *Link) CutReplies() { l.set(true, false) }

// Heal lets bytes flow again, beginning with those that were held back. It accepts new connections.
func (l *Link) Heal() { l.set(true, true) }

// Delay delays what the server sends on new connections by d, so that a round trip takes d. The
// delay begins after the handshake.
func (l *Link) Delay(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.delay = d
}

// DelayHandshake delays each of the server's two messages in a handshake by d. Nothing may use a
// connection while it reconnects with this delay, because waiting for its lock stops fake time.
func (l *Link) DelayHandshake(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handshakeDelay = d
}

// Rate limits each direction of new connections to that many bytes a second, after the handshake.
// The link buffers the rest without limit.
func (l *Link) Rate(bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate = bytes
}

// Kill closes all connections, and discards the bytes in transit. New connections are accepted unless the
// link is cut.
func (l *Link) Kill() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p := range l.pipes {
		p.kill()
	}
}

// Sever is Cut and Kill: both sides notice the cut at once.
func (l *Link) Sever() {
	l.Cut()
	l.Kill()
}

// Options returns [FastOptions] for a client that connects over l.
func (l *Link) Options() []nats.Option { return append(FastOptions(), nats.InProcessServer(l)) }

func (l *Link) set(up, down bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.up, l.down = up, down
	for p := range l.pipes {
		if !p.set(up, down) {
			p.kill()
		}
	}
}

func (l *Link) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.Kill()
	l.wg.Wait()
}

// A pipe is one connection through a link. It has two queues. For each queue, one goroutine fills it and
// another drains it.
type pipe struct {
	client, server net.Conn
	up, down       *queue
}

// run moves bytes until both sides are closed.
func (p *pipe) run() {
	var wg sync.WaitGroup
	wg.Go(func() { p.up.fill(p.client) })
	wg.Go(func() { p.up.drain(p.server) })
	wg.Go(func() { p.down.fill(p.server) })
	wg.Go(func() { p.down.drain(p.client) })
	wg.Wait()
}

// set holds or releases the two directions. It returns false if that would hold a connection during its
// handshake, where the client waits with its lock held.
func (p *pipe) set(up, down bool) bool {
	p.up.hold(!up)
	return p.down.hold(!down) || down
}

// kill closes both sides and discards the bytes in transit.
func (p *pipe) kill() {
	p.up.kill()
	p.down.kill()
	p.client.Close()
	p.server.Close()
}

// A queue buffers one direction of a pipe.
type queue struct {
	delay time.Duration
	rate  int // bytes a second; 0: no limit

	handshakeDelay time.Duration
	handshakeEnd   []byte // the last message of the handshake in this direction

	mu            sync.Mutex // guards the fields below
	cond          *sync.Cond // signalled when any of them changes
	buf           []byte
	held          bool // nothing leaves
	eof           bool // nothing more will come
	dead          bool // no byte leaves any more
	handshakeDone bool // handshakeEnd has left
	head          []byte
}

func newQueue(handshakeEnd string) *queue {
	q := &queue{handshakeEnd: []byte(handshakeEnd)}
	q.cond = sync.NewCond(&q.mu)
	return q
}

// fill reads from a connection until it is closed. It never blocks the writer.
func (q *queue) fill(from net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		q.mu.Lock()
		if !q.dead {
			q.buf = append(q.buf, buf[:n]...)
		}
		q.eof = err != nil
		q.cond.Broadcast()
		q.mu.Unlock()
		if err != nil {
			return
		}
	}
}

// drain writes bytes to a connection, and closes it when no more will come.
func (q *queue) drain(to net.Conn) {
	defer to.Close()
	for {
		delay, rate := q.limits()
		b := q.take(delay, rate)
		if b == nil {
			return
		}
		if rate > 0 {
			time.Sleep(time.Duration(len(b)) * time.Second / time.Duration(rate))
		}
		if _, err := to.Write(b); err != nil {
			q.kill()
			return
		}
	}
}

// limits returns the delay and the rate that apply to the next bytes.
func (q *queue) limits() (delay time.Duration, rate int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.handshakeDone {
		return q.handshakeDelay, 0
	}
	return q.delay, q.rate
}

// take waits for bytes that may be forwarded, and returns them. It returns nil if no more will come.
func (q *queue) take(delay time.Duration, rate int) []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wait()
	if delay > 0 && !q.dead {
		q.mu.Unlock()
		time.Sleep(delay) // bytes that come in the meantime leave at the same time
		q.mu.Lock()
		q.wait()
	}
	if q.dead || len(q.buf) == 0 {
		return nil
	}
	b := q.buf
	q.buf = nil
	if most := max(rate/100, 1); rate > 0 && len(b) > most {
		b, q.buf = b[:most], b[most:]
	}
	if !q.handshakeDone {
		q.head = append(q.head, b...)
		q.handshakeDone = bytes.Contains(q.head, q.handshakeEnd)
		if q.handshakeDone {
			q.head = nil
		}
	}
	return b
}

// wait returns when bytes may be forwarded, or when no more will be. The caller holds q.mu.
func (q *queue) wait() {
	for !q.dead && (q.held || len(q.buf) == 0 && !q.eof) {
		q.cond.Wait()
	}
}

// hold stops or releases the queue. It reports whether the handshake is complete.
func (q *queue) hold(held bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held = held
	q.cond.Broadcast()
	return q.handshakeDone
}

// kill discards all present and future bytes.
func (q *queue) kill() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dead = true
	q.buf = nil
	q.cond.Broadcast()
}
