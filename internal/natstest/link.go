package natstest

import (
	"errors"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"testing"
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

	mu     sync.Mutex // guards the fields below; never held while blocking
	up     bool       // bytes to the server flow
	down   bool       // bytes to the client flow
	closed bool
	speed  linkSpeed
	pipes  map[*pipe]struct{}
}

// A linkSpeed says how much a link, or one direction of it, slows bytes down.
type linkSpeed struct {
	delay          time.Duration
	handshakeDelay time.Duration
	rate           int // bytes a second; 0: no limit
}

var _ nats.InProcessConnProvider = (*Link)(nil)

// NewLink returns a link to whatever dial connects to, which is closed when the test ends. dial
// must not block.
func NewLink(t testing.TB, dial func() (net.Conn, error)) *Link {
	l := newLink(dial)
	t.Cleanup(l.close)
	return l
}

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
	p := &pipe{client: end, server: srv, up: newQueue(), down: newQueue()}
	p.setSpeed(l.speed)
	l.pipes[p] = struct{}{}
	l.wg.Go(func() {
		p.run()
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.pipes, p)
	})
	return clientConn{client, p}, nil
}

// A clientConn is the client's end of a pipe.
type clientConn struct {
	net.Conn
	pipe *pipe
}

// SetDeadline also notices the end of the handshake, at which nats.go removes its deadline. The
// bytes do not show that end if they are encrypted.
func (c clientConn) SetDeadline(t time.Time) error {
	if t.IsZero() {
		c.pipe.up.endHandshake()
		c.pipe.down.endHandshake()
	}
	return c.Conn.SetDeadline(t)
}

// Cut stops all bytes in both directions. Only missing pings reveal it.
func (l *Link) Cut() { l.set(false, false) }

// CutReplies stops only the bytes from the server to the client. The server still handles requests, but its
// replies do not arrive.
func (l *Link) CutReplies() { l.set(true, false) }

// Heal lets bytes flow again, beginning with those that were held back. It accepts new connections.
func (l *Link) Heal() { l.set(true, true) }

// Delay delays each byte that the server sends from now on by d, so that a round trip takes d. It
// applies to open and new connections, but not to their handshakes.
func (l *Link) Delay(d time.Duration) { l.changeSpeed(func(s *linkSpeed) { s.delay = d }) }

// DelayHandshake delays each of the server's two messages in a handshake by d. Nothing may use a
// connection while it reconnects with this delay, because waiting for its lock stops fake time.
func (l *Link) DelayHandshake(d time.Duration) {
	l.changeSpeed(func(s *linkSpeed) { s.handshakeDelay = d })
}

// Rate limits each direction of open and new connections to that many bytes a second, except in
// their handshakes. The link buffers the rest without limit.
func (l *Link) Rate(bytes int) { l.changeSpeed(func(s *linkSpeed) { s.rate = bytes }) }

func (l *Link) changeSpeed(change func(*linkSpeed)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.speed)
	for p := range l.pipes {
		p.setSpeed(l.speed)
	}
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

// Abandon closes the client's end of all open connections, as a broken network does. The server is
// not notified. The bytes that a cut has held back on these connections reach the server only when
// deliver is called, even if Heal comes first. So they can arrive after later ones of a new
// connection.
func (l *Link) Abandon() (deliver func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	abandoned := slices.Collect(maps.Keys(l.pipes))
	for _, p := range abandoned {
		p.set(false, false)
		p.abandoned = true
		p.client.Close()
	}

	return func() {
		for _, p := range abandoned {
			p.set(true, true)
		}
	}
}

// Options returns [FastOptions] for a client that connects over l.
func (l *Link) Options() []nats.Option { return append(FastOptions(), nats.InProcessServer(l)) }

func (l *Link) set(up, down bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.up, l.down = up, down
	for p := range l.pipes {
		if !p.abandoned && !p.set(up, down) {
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
	abandoned      bool // Cut and Heal no longer apply; guarded by Link.mu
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

// setSpeed limits the rate of both directions, and puts the whole delay on the way to the client.
func (p *pipe) setSpeed(speed linkSpeed) {
	p.up.setSpeed(linkSpeed{rate: speed.rate})
	p.down.setSpeed(speed)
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
	mu            sync.Mutex // guards the fields below
	cond          *sync.Cond // signalled when chunks, held or dead change
	chunks        []chunk    // an empty one stands for the end of the connection
	speed         linkSpeed
	held          bool // nothing leaves
	dead          bool // no byte leaves any more
	handshakeDone bool
}

func newQueue() *queue {
	q := &queue{}
	q.cond = sync.NewCond(&q.mu)
	return q
}

// fill reads from a connection until it is closed. It never blocks the writer.
func (q *queue) fill(from net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			q.add(slices.Clone(buf[:n]))
		}
		if err != nil {
			q.add(nil)
			return
		}
	}
}

func (q *queue) add(b []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.dead {
		return
	}

	delay := q.speed.delay
	if !q.handshakeDone {
		delay = q.speed.handshakeDelay
	}
	q.chunks = append(q.chunks, chunk{b, time.Now().Add(delay)})
	q.cond.Broadcast()
}

// drain writes bytes to a connection, and closes it when no more will come.
func (q *queue) drain(to net.Conn) {
	defer to.Close()
	for {
		b, transferTime := q.take()
		if len(b) == 0 {
			return
		}
		time.Sleep(transferTime)
		if _, err := to.Write(b); err != nil {
			q.kill()
			return
		}
	}
}

// take waits for bytes that are due, and returns them with the time that they need at the queue's
// rate. It returns no bytes if no more will come.
func (q *queue) take() (b []byte, transferTime time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.awaitDue()

	rate := q.speed.rate
	if rate == 0 || !q.handshakeDone {
		return q.removeDue(math.MaxInt), 0
	}
	b = q.removeDue(max(rate/100, 1))
	return b, time.Duration(len(b)) * time.Second / time.Duration(rate)
}

// awaitDue returns when the first chunk may leave, or the queue is dead. The caller holds q.mu.
func (q *queue) awaitDue() {
	for !q.dead {
		if q.held || len(q.chunks) == 0 {
			q.cond.Wait()
			continue
		}
		wait := time.Until(q.chunks[0].due)
		if wait <= 0 {
			return
		}
		q.mu.Unlock()
		time.Sleep(wait)
		q.mu.Lock()
	}
}

// removeDue removes up to limit bytes that are due, and returns them. The caller holds q.mu.
func (q *queue) removeDue(limit int) (b []byte) {
	for len(q.chunks) > 0 && len(b) < limit {
		next := &q.chunks[0]
		if len(next.b) == 0 || next.due.After(time.Now()) {
			break
		}

		n := min(len(next.b), limit-len(b))
		b = append(b, next.b[:n]...)
		next.b = next.b[n:]
		if len(next.b) == 0 {
			next.b = nil // so that the array of chunks does not keep the bytes alive
			q.chunks = q.chunks[1:]
		}
	}
	return b
}

func (q *queue) setSpeed(speed linkSpeed) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.speed = speed
}

func (q *queue) endHandshake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.handshakeDone = true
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
	q.chunks = nil
	q.cond.Broadcast()
}
