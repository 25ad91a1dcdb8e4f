package natstest

import (
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/errno"
)

// proxyWindow limits the bytes that one direction of a connection buffers. Beyond it the sender blocks, as
// in a network.
const proxyWindow = 4 << 20

// throttledReadBuffer is the socket buffer of a proxy with a rate limit.
const throttledReadBuffer = 64 << 10

// A lost packet is retransmitted after a delay between minRetransmitDelay and maxRetransmitDelay, and
// blocks all packets behind it.
const (
	minRetransmitDelay = 200 * time.Millisecond
	maxRetransmitDelay = time.Second
)

// A Proxy is a TCP proxy with fault injection. It does for processes in real time what a [Link] does in a
// bubble. While it is cut, it holds bytes back and notifies neither side, and new connections get no reply.
// If the sender resets such a connection, the held bytes are lost. A Proxy sees bytes rather than packets,
// so it imitates packet loss by the delay of a TCP retransmission.
type Proxy struct {
	targets []string
	l       net.Listener
	wg      sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	cond    *sync.Cond // signalled when any of them changes
	rng     *rand.Rand
	held    [2]bool
	severed bool
	delay   time.Duration
	rate    int     // bytes a second in each direction of a connection; 0: no limit
	loss    float64 // probability, of each piece
	conns   map[*net.TCPConn]struct{}
	done    bool
}

// The directions of a [Proxy].
const (
	ToServer = iota
	ToClient
)

// NewProxy listens on a free port of loopback and passes connections on to target,
// HOST:PORT, until the test ends. The seed decides what is lost.
func NewProxy(t testing.TB, target string, seed uint64) *Proxy {
	t.Helper()
	return NewLoadBalancer(t, []string{target}, seed)
}

// NewLoadBalancer is [NewProxy] with a random one of the targets for each connection. It has no
// health checks, so it also picks a target that is down or frozen.
func NewLoadBalancer(t testing.TB, targets []string, seed uint64) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatalf("natstest: proxy: %v", err)
	}
	p := &Proxy{targets: targets, l: l, rng: rand.New(rand.NewPCG(seed, 1)), conns: map[*net.TCPConn]struct{}{}}
	p.cond = sync.NewCond(&p.mu)
	p.wg.Go(p.accept)
	t.Cleanup(p.close)
	return p
}

// Addr is where the proxy listens, HOST:PORT.
func (p *Proxy) Addr() string { return p.l.Addr().String() }

// Cut holds back all bytes both ways.
func (p *Proxy) Cut() { p.set(func() { p.held = [2]bool{true, true} }) }

// CutOneWay holds back the bytes of one direction.
func (p *Proxy) CutOneWay(direction int) { p.set(func() { p.held[direction] = true }) }

// Delay delays all bytes by d.
func (p *Proxy) Delay(d time.Duration) { p.set(func() { p.delay = d }) }

// Rate limits each direction of a connection to that many bytes a second, and buffers at most a quarter of
// a second of them. Call it before connecting. Heal does not remove the limit.
func (p *Proxy) Rate(bytes int) { p.set(func() { p.rate = bytes }) }

// Lose delays each chunk with this probability, as if it had been lost and retransmitted.
func (p *Proxy) Lose(probability float64) { p.set(func() { p.loss = probability }) }

// Sever resets all connections, and each new one until Heal.
func (p *Proxy) Sever() {
	p.set(func() { p.severed = true })
	p.Reset()
}

// Heal ends Cut, CutOneWay, Sever, Delay and Lose. It delivers the bytes that were held back.
func (p *Proxy) Heal() {
	p.set(func() {
		p.held = [2]bool{}
		p.severed = false
		p.delay = 0
		p.loss = 0
	})
}

// Reset breaks all connections with a TCP reset. The bytes in transit are lost.
func (p *Proxy) Reset() {
	p.set(func() {
		for c := range p.conns {
			c.SetLinger(0) // fails on a connection that is gone
			c.Close()
		}
	})
}

func (p *Proxy) set(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	p.cond.Broadcast()
}

func (p *Proxy) close() {
	p.l.Close()
	p.set(func() { p.done = true })
	p.Reset()
	p.wg.Wait()
}

func (p *Proxy) accept() {
	for {
		c, err := p.l.Accept()
		if err != nil {
			return
		}
		p.wg.Go(func() { p.serve(c.(*net.TCPConn)) })
	}
}

func (p *Proxy) pickTarget() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.targets[p.rng.IntN(len(p.targets))]
}

// serve passes one connection on until either side ends it.
func (p *Proxy) serve(client *net.TCPConn) {
	defer client.Close()
	s, err := net.DialTimeout("tcp", p.pickTarget(), readyTimeout)
	if err != nil {
		client.SetLinger(0)
		return
	}
	server := s.(*net.TCPConn)
	defer server.Close()
	p.mu.Lock()
	refused := p.done || p.severed
	if p.rate > 0 { // otherwise the system would hold back some MB
		client.SetReadBuffer(throttledReadBuffer)
		server.SetReadBuffer(throttledReadBuffer)
	}
	if !refused {
		p.conns[client], p.conns[server] = struct{}{}, struct{}{}
	}
	p.mu.Unlock()
	if refused {
		client.SetLinger(0)
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { p.pump(ToServer, client, server) })
	wg.Go(func() { p.pump(ToClient, server, client) })
	wg.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, client)
	delete(p.conns, server)
}

// A chunk has the bytes of one read, and the time at which they may be forwarded.
type chunk struct {
	b   []byte
	due time.Time
}

// A proxyQueue buffers one direction of a connection. Proxy.mu guards it.
type proxyQueue struct {
	chunks []chunk
	size   int
	free   time.Time // when the last piece has passed, if there is a rate
	ended  bool      // nothing more will come
	broken bool      // nothing more can leave
}

// pump moves the bytes of one direction. At the end it closes both connections, because one direction of a
// NATS connection is of no use alone.
func (p *Proxy) pump(direction int, from, to *net.TCPConn) {
	w := &proxyQueue{}
	var wg sync.WaitGroup
	wg.Go(func() { p.fill(w, direction, from) })
	p.drain(w, direction, to)
	from.Close()
	to.Close()
	wg.Wait()
}

func (p *Proxy) fill(w *proxyQueue, direction int, from *net.TCPConn) {
	for {
		buf := make([]byte, 32<<10)
		n, err := from.Read(buf)
		p.mu.Lock()
		due, window := time.Now(), proxyWindow
		if p.rate > 0 {
			if w.free.After(due) {
				due = w.free
			}
			due = due.Add(time.Duration(n) * time.Second / time.Duration(p.rate))
			w.free, window = due, p.rate/4
		}
		due = due.Add(p.delay)
		if n > 0 && p.loss > 0 && p.rng.Float64() < p.loss {
			due = due.Add(minRetransmitDelay + time.Duration(p.rng.Int64N(int64(maxRetransmitDelay-minRetransmitDelay))))
		}
		w.chunks = append(w.chunks, chunk{buf[:n], due})
		w.size += n
		if errno.Is(err, syscall.ECONNRESET) && p.held[direction] {
			w.chunks, w.size = nil, 0 // these bytes had not left the sender's system, which has forgotten them
		}
		w.ended = err != nil
		p.cond.Broadcast()
		for w.size > window && !w.broken {
			p.cond.Wait()
		}
		end := w.ended || w.broken
		p.mu.Unlock()
		if end {
			return
		}
	}
}

func (p *Proxy) drain(w *proxyQueue, direction int, to *net.TCPConn) {
	for {
		p.mu.Lock()
		for !p.done && (p.held[direction] || len(w.chunks) == 0 && !w.ended) {
			p.cond.Wait()
		}
		if p.done || len(w.chunks) == 0 {
			w.broken = true
			p.cond.Broadcast()
			p.mu.Unlock()
			return
		}
		next := w.chunks[0]
		wait := time.Until(next.due)
		if wait <= 0 {
			w.chunks = w.chunks[1:]
			w.size -= len(next.b)
			p.cond.Broadcast()
		}
		p.mu.Unlock()
		if wait > 0 {
			timer := time.NewTimer(min(wait, 20*time.Millisecond)) // short, so that a Heal takes effect soon
			<-timer.C
			continue
		}
		if _, err := to.Write(next.b); err != nil {
			p.set(func() { w.broken = true })
			return
		}
	}
}
