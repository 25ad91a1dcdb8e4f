package conn

import (
	"errors"
	"net"
	"sync"
	"time"
)

// A fastFailDialer is a net.Dialer that loses little time with addresses that do not answer. A server tells its
// clients the addresses of all other servers of its cluster. Clients outside of its network may be unable to
// reach these addresses, but nats.go tries them, in an order of its own.
//
// If an address did not answer, its next tries end after muteTime. Every fourth try has the whole timeout
// again, because the network may only be slow. The first try is short, too, if the process has been connected
// before.
//
// Addresses that have never answered are tried last. nats.go tries all servers without a pause, which is a round,
// and pauses before the next round. The dialer refuses such an address at once in the first round after a
// connection broke. In each later round it tries one of them, in turn.
type fastFailDialer struct {
	net.Dialer
	dial func(d net.Dialer, network, address string) (net.Conn, error)

	mu           sync.Mutex      // guards the fields below
	timeouts     map[string]int  // how often in a row an address did not answer
	responded    map[string]bool // addresses that have answered, at least by a refusal
	wasConnected bool            // the process has been connected, so a server may have told it other addresses
	firstRound   bool            // the process is connected, or nats.go is in the first round since that connection broke
	roundDelayed bool            // in this round, an address that has never answered cost time
	maxTimeouts  int             // addresses that have never answered may be tried if they failed at most that often
}

// shortDialTimeout is the timeout for an address that did not answer before.
const shortDialTimeout = 250 * time.Millisecond

// maxTrackedAddrs bounds the addresses that a dialer remembers. When it is reached, the dialer forgets all of them.
const maxTrackedAddrs = 1000

// errAddrDeferred is why the dialer refuses an address at once.
var errAddrDeferred = errors.New("the address has never answered: other servers are tried before it")

func newFastFailDialer(d net.Dialer) *fastFailDialer {
	m := &fastFailDialer{Dialer: d, timeouts: map[string]int{}, responded: map[string]bool{}}
	m.dial = func(d net.Dialer, network, address string) (net.Conn, error) { return d.Dial(network, address) }
	return m
}

// markConnected tells the dialer that the process is connected. If the connection has broken before the call, the dialer
// may lose muteTime once or twice.
func (m *fastFailDialer) markConnected() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wasConnected, m.firstRound, m.roundDelayed = true, true, false
}

// nextRound tells the dialer that nats.go has tried all servers, and begins again.
func (m *fastFailDialer) nextRound() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.firstRound && !m.roundDelayed {
		m.maxTimeouts++ // each has had its turn
	}
	m.firstRound, m.roundDelayed = false, false
}

func (m *fastFailDialer) Dial(network, address string) (net.Conn, error) {
	d, ok := m.dialerFor(address)
	if !ok {
		return nil, &net.OpError{Op: "dial", Net: network, Err: errAddrDeferred}
	}
	c, err := m.dial(d, network, address)
	m.recordResult(address, err)
	return c, err
}

// dialerFor returns the dialer for the next try of an address, or false if other addresses come first.
func (m *fastFailDialer) dialerFor(address string) (net.Dialer, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	n, d := m.timeouts[address], m.Dialer
	unproven := m.wasConnected && !m.responded[address]
	if unproven && (m.roundDelayed || m.firstRound && n > 0 || n > m.maxTimeouts) {
		return d, false
	}
	if (n%4 != 0 || n == 0 && unproven) && (d.Timeout == 0 || d.Timeout > shortDialTimeout) {
		d.Timeout = shortDialTimeout
	}
	return d, true
}

// recordResult takes the outcome of a try.
func (m *fastFailDialer) recordResult(address string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.timeouts)+len(m.responded) >= maxTrackedAddrs {
		clear(m.timeouts)
		clear(m.responded)
	}
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		m.timeouts[address]++
		m.roundDelayed = m.roundDelayed || !m.responded[address]
		return
	}
	delete(m.timeouts, address)
	m.responded[address] = true
}
