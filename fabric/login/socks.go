package login

import (
	"fmt"
	"net"
	"net/url"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/net/proxy"

	"github.com/natsfabric/natsfabric/internal/nats/address"
)

// minSocksTimeout allows for a proxy that must first open a tunnel of its own.
const minSocksTimeout = 30 * time.Second

// socksOption returns the option for connecting through the SOCKS proxy at the given URL.
func socksOption(at string, minTimeout time.Duration) (nats.Option, error) {
	bad := &Error{"SOCKS proxy", fmt.Errorf("%q is not of the form socks5://host:1080", address.Hide(at))}
	u, err := url.Parse(at)
	if err != nil {
		return nil, bad
	}
	if _, err := proxy.FromURL(u, proxy.Direct); err != nil {
		return nil, bad
	}

	return func(o *nats.Options) error {
		o.CustomDialer = socksDialer{proxyURL: u, minTimeout: minTimeout, opts: o}
		return nil
	}, nil
}

// A socksDialer limits each attempt through a proxy. nats.go gives a custom dialer no timeout, and
// holds the connection's lock while it dials, so an unanswered attempt would even block Close.
type socksDialer struct {
	proxyURL   *url.URL
	minTimeout time.Duration
	opts       *nats.Options // a later option may still raise its Timeout
}

// Dial sets a deadline instead of calling the proxy's DialContext, whose result hides the
// *net.TCPConn. A node needs that type to discard unsent data when it gives up a connection.
func (d socksDialer) Dial(network, target string) (net.Conn, error) {
	deadline := time.Now().Add(max(d.minTimeout, d.opts.Timeout))
	dialer, err := proxy.FromURL(d.proxyURL, deadlineDialer{deadline: deadline})
	if err != nil {
		return nil, err
	}

	socket, err := dialer.Dial(network, target)
	if err != nil {
		return nil, err
	}
	_ = socket.SetDeadline(time.Time{}) // fails on a closed socket only
	return socket, nil
}

// A deadlineDialer has one deadline for the dial, and for the reads and writes that follow.
type deadlineDialer struct{ deadline time.Time }

func (d deadlineDialer) Dial(network, target string) (net.Conn, error) {
	dialer := net.Dialer{Deadline: d.deadline}
	socket, err := dialer.Dial(network, target)
	if err != nil {
		return nil, err
	}
	_ = socket.SetDeadline(d.deadline) // fails on a closed socket only
	return socket, nil
}
