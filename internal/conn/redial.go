package conn

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// Quick attempts end after maxQuickRounds or after quickAttemptPeriod, because the servers or
	// the network may have become slow. If one of three servers behind an address is silent, ten
	// attempts in a row reach it once in 59,000 outages.
	maxQuickRounds     = 10
	quickAttemptPeriod = time.Second
	// minQuickTimeout allows for scheduling delays, which exceed the round trip of a local network.
	minQuickTimeout = 25 * time.Millisecond
)

// A redialer shortens the timeouts of the first attempts after a connection has broken. Behind a
// load balancer, such an attempt may reach the failed server again, and waiting connectTimeout for
// that server would cost the lease.
//
// The timeouts follow the greeting time, from the start of a dial to the server's first byte, which
// is about two round trips. A nil redialer makes no quick attempts.
type redialer struct {
	dialer *fastFailDialer
	// oneURL says that the caller gave a single URL. Any address that DNS or the servers add to it
	// may then lead to the failed server. In a list, other URLs stand for other servers.
	oneURL bool

	mu           sync.Mutex    // guards the fields below
	address      string        // of the broken connection
	greetingTime time.Duration // the shortest at address, because load inflates single measurements
	silent       bool          // the server went silent, instead of closing the connection
	brokeAt      time.Time
	rounds       int // of attempts on all addresses, since brokeAt
}

// newRedialer returns nil if the caller's options say how to dial or reconnect. It also does if the
// client speaks first, as with websockets and TLS first, because no greeting follows the dial then.
func newRedialer(o *nats.Options, dialer *fastFailDialer) *redialer {
	userDials := o.Dialer != nil || o.Timeout != connectTimeout || o.InProcessServer != nil
	clientSpeaksFirst := o.TLSHandshakeFirst || slices.ContainsFunc(o.Servers, isWebsocket) || isWebsocket(o.Url)
	if userDials || clientSpeaksFirst || hasUserDelay(o) {
		return nil
	}
	return &redialer{dialer: dialer, oneURL: len(o.Servers) == 1}
}

func isWebsocket(url string) bool {
	scheme, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(url)), "://")
	return scheme == "ws" || scheme == "wss"
}

// recordBreak starts the quick attempts, because nats.go has closed an established socket.
func (r *redialer) recordBreak(socket *livenessConn) {
	if r == nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	measured := time.Duration(socket.greetingTime.Load())
	if socket.address != r.address || measured < r.greetingTime {
		r.greetingTime = measured
	}
	r.address = socket.address
	r.silent = socket.aborted.Load()
	r.brokeAt = time.Now()
	r.rounds = 0
}

// nextRound counts a round, and reports whether its attempts wait only briefly for a greeting.
func (r *redialer) nextRound() (avoidsSilentServer bool) {
	if r == nil {
		return false
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.rounds++
	return r.silent && r.hasQuickAttempts()
}

// hasQuickAttempts reports whether the next attempt is a quick one. The caller holds r.mu.
func (r *redialer) hasQuickAttempts() bool {
	return r.rounds <= maxQuickRounds && time.Since(r.brokeAt) < quickAttemptPeriod
}

// timeoutsFor returns the timeouts of an attempt on address. Zero means the usual one.
func (r *redialer) timeoutsFor(address string) (dial, greeting time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.hasQuickAttempts() {
		return 0, 0
	}

	// The distance of other addresses is unknown, and dialing a name includes its DNS lookup.
	sameAddress := address == r.address
	if _, err := netip.ParseAddrPort(address); sameAddress && err == nil {
		dial = quickTimeout(r.greetingTime)
	}
	// A server that has restarted greets slowly, because all of its clients return at once.
	if r.silent && (sameAddress || r.oneURL) {
		greeting = quickTimeout(r.greetingTime)
	}
	return dial, greeting
}

// quickTimeout returns the timeout for a step that is expected to take the given time.
func quickTimeout(expected time.Duration) time.Duration {
	return min(minQuickTimeout+2*expected, connectTimeout)
}

// dial returns a socket for gate.
func (r *redialer) dial(gate *Gate, network, address string) (*livenessConn, error) {
	dialTimeout, greetingTimeout := r.timeoutsFor(address)
	began := time.Now()
	conn, err := r.dialer.dialWithin(network, address, dialTimeout)
	if err != nil {
		return nil, err
	}

	socket := &livenessConn{Conn: conn, gate: gate, start: began, address: address}
	if greetingTimeout == 0 {
		return socket, nil
	}

	// The dial took one round trip, so it shows whether this server is more distant than the last.
	if err := socket.awaitGreeting(max(greetingTimeout, quickTimeout(time.Since(began)))); err != nil {
		socket.abort()
		return nil, err
	}
	return socket, nil
}
