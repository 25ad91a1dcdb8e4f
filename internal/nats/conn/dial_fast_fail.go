package conn

import (
	"errors"
	"net"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

// A fastFailDialer is a net.Dialer that wastes little time on unreachable addresses. A server advertises
// the addresses of all servers in its cluster. A client outside that network may be unable to reach them,
// but nats.go still tries them, in its own order.
//
// After an address has timed out, attempts on it use shortDialTimeout. Every fourth attempt gets the full
// timeout again, because the network may just be slow. If the process has been connected before, the first
// attempt on a new address is short too.
//
// Addresses that have never responded are tried last. nats.go tries all servers back to back, which is
// called a round here, and waits between rounds. In the first round after a connection breaks, the dialer
// immediately rejects such addresses if they have timed out before. In each later round it tries one of
// them, in rotation.
//
// A healthy server that this process has not used yet has never responded either. So in the first
// round, a listed address keeps its turn after a discovered one has timed out.
type fastFailDialer struct {
	net.Dialer
	dial func(d net.Dialer, network, address string) (net.Conn, error)

	mu           sync.Mutex      // guards the fields below
	timeouts     map[string]int  // consecutive timeouts per address
	responded    map[string]bool // addresses that have responded, if only with a refusal
	wasConnected bool            // a server may have advertised further addresses
	firstRound   bool            // connected, or in the first round since the connection broke
	roundDelayed bool            // in this round, an address that never responded has timed out
	maxTimeouts  int             // addresses that never responded are skipped after more timeouts than this

	listed        listedServers
	listedDelayed bool // a listed address has timed out since the connection broke
}

// shortDialTimeout is the timeout for an address that is probably unreachable.
const shortDialTimeout = 250 * time.Millisecond

// maxTrackedAddrs limits the addresses that a dialer remembers. At the limit it forgets all of them.
const maxTrackedAddrs = 1000

// errAddrDeferred is the error for an address that the dialer skips in this round.
var errAddrDeferred = errors.New("skipped, because the address has never responded and other servers are tried first")

func newFastFailDialer(d net.Dialer, urls []string) *fastFailDialer {
	m := &fastFailDialer{
		Dialer:    d,
		timeouts:  map[string]int{},
		responded: map[string]bool{},
		listed:    parseListedServers(urls),
	}
	m.dial = func(d net.Dialer, network, address string) (net.Conn, error) { return d.Dial(network, address) }
	return m
}

// markConnected records that the process is connected. If the connection has already broken again, the
// dialer may waste shortDialTimeout once or twice.
func (ffd *fastFailDialer) markConnected() {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	ffd.wasConnected = true
	ffd.firstRound = true
	ffd.roundDelayed = false
	ffd.listedDelayed = false
}

// recordLookup records the addresses of target, if that is listed.
func (ffd *fastFailDialer) recordLookup(target string, addresses []string) {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	if _, ok := ffd.listed[target]; ok {
		ffd.listed[target] = addresses
	}
}

// isListed reports whether the program has given address, or a name that was resolved to it.
func (ffd *fastFailDialer) isListed(address string) bool {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	return ffd.listed.hasAddress(address)
}

// listedTargetsIn returns the targets of pool that are listed, in its order.
func (ffd *fastFailDialer) listedTargetsIn(pool []nats.Server) (targets []string) {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	for _, server := range pool {
		if _, ok := ffd.listed[server.URL.Host]; ok {
			targets = append(targets, server.URL.Host)
		}
	}
	return targets
}

// nextRound records that nats.go has tried all servers and is about to start over.
func (ffd *fastFailDialer) nextRound() {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	if !ffd.firstRound && !ffd.roundDelayed {
		ffd.maxTimeouts++ // every address has had its turn
	}
	ffd.firstRound, ffd.roundDelayed = false, false
}

func (ffd *fastFailDialer) Dial(network, address string) (net.Conn, error) {
	d, ok := ffd.dialerFor(address)
	if !ok {
		return nil, &net.OpError{Op: "dial", Net: network, Err: errAddrDeferred}
	}
	c, err := ffd.dial(d, network, address)
	ffd.recordResult(address, err)
	return c, err
}

// dialWithin is Dial with a shorter timeout, unless that is zero. Such an attempt says too little
// about the address to be recorded.
func (ffd *fastFailDialer) dialWithin(network, address string, timeout time.Duration) (net.Conn, error) {
	if timeout == 0 {
		return ffd.Dial(network, address)
	}

	d := ffd.Dialer
	d.Timeout = timeout
	return ffd.dial(d, network, address)
}

// dialerFor returns the dialer for the next attempt on address, or false if the address is skipped in this
// round.
func (ffd *fastFailDialer) dialerFor(address string) (net.Dialer, bool) {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	n, d := ffd.timeouts[address], ffd.Dialer
	short := n%4 != 0 // every fourth attempt gets the full timeout
	if unproven := ffd.wasConnected && !ffd.responded[address]; unproven {
		keepsTurn := ffd.firstRound && !ffd.listedDelayed && ffd.listed.hasAddress(address)
		switch {
		case ffd.roundDelayed && !keepsTurn: // a round waits for only one such address
			return d, false
		case ffd.firstRound && n > 0: // the first round is for those that may respond
			return d, false
		case n > ffd.maxTimeouts: // it is the turn of another one
			return d, false
		case n == 0: // a server has advertised it, perhaps for another network
			short = true
		}
	}

	if short && (d.Timeout == 0 || d.Timeout > shortDialTimeout) {
		d.Timeout = shortDialTimeout
	}
	return d, true
}

// recordResult records the outcome of an attempt on address.
func (ffd *fastFailDialer) recordResult(address string, err error) {
	ffd.mu.Lock()
	defer ffd.mu.Unlock()
	if len(ffd.timeouts)+len(ffd.responded) >= maxTrackedAddrs {
		clear(ffd.timeouts)
		clear(ffd.responded)
	}
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		ffd.timeouts[address]++
		ffd.roundDelayed = ffd.roundDelayed || !ffd.responded[address]
		ffd.listedDelayed = ffd.listedDelayed || ffd.listed.hasAddress(address)
		return
	}
	delete(ffd.timeouts, address)
	ffd.responded[address] = true
}
