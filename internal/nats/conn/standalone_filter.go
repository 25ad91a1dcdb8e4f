package conn

import (
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

var errStandaloneSkipped = errors.New("a listed address leads to a standalone server, but this process belongs to a cluster")

// A standaloneFilter keeps a connection that has been on a JetStream cluster away from the
// standalone servers in its list. The node would find no bucket there, create one, and lead beside
// the real leader. A comparison as in FindSeparateServer would not do, because the node has often
// lost its whole cluster by then.
//
// The filter fails the read of such a server's greeting, so the server gets no login, and nats.go
// tries the next one. It is off for a single address, where a standalone server has replaced the
// cluster, and if the client speaks first.
type standaloneFilter struct {
	domain string
	log    *slog.Logger

	wasOnCluster atomic.Bool
	// skipped is the address of the latest skip. The dialer does not log it, because nats.go holds
	// its lock then, and the program's logger may use the connection.
	skipped atomic.Pointer[string]
	warned  atomic.Bool
}

// install applies the filter to o. Gate.Install and reconnectPolicy.install must have run.
func (f *standaloneFilter) install(o *nats.Options) {
	dialer, ok := o.CustomDialer.(gatedDialer)
	clientSpeaksFirst := o.TLSHandshakeFirst || slices.ContainsFunc(listedURLs(o), isWebsocket)
	if !ok || !listsSeveralServers(o) || clientSpeaksFirst {
		return
	}
	o.CustomDialer = filteringDialer{gatedDialer: dialer, filter: f}

	onReconnected := o.ReconnectedCB
	o.ReconnectedCB = func(nc *nats.Conn) {
		f.recordServer(nc)
		f.warnOfSkip()
		if onReconnected != nil {
			onReconnected(nc)
		}
	}
	delay := o.CustomReconnectDelayCB
	o.CustomReconnectDelayCB = func(rounds int) time.Duration {
		f.warnOfSkip()
		return delay(rounds)
	}
}

// recordServer is called after each login. A greeting would be too early, because a cluster that
// refuses the node must not keep it from its own standalone server.
func (f *standaloneFilter) recordServer(nc *nats.Conn) {
	if !f.wasOnCluster.Load() && HasJetStream(nc, f.domain) && nc.ConnectedClusterName() != "" {
		f.wasOnCluster.Store(true)
	}
}

// check returns an error if the connection must skip the server that has greeted at address.
func (f *standaloneFilter) check(address string, greeting nats.ServerInfo) error {
	if !f.wasOnCluster.Load() || greeting.Cluster != "" || !greetsWithJetStream(greeting, f.domain) {
		return nil
	}
	f.skipped.Store(&address)
	return errStandaloneSkipped
}

// warnOfSkip warns once for the connection.
func (f *standaloneFilter) warnOfSkip() {
	if address := f.skipped.Load(); address != nil && f.warned.CompareAndSwap(false, true) {
		f.log.Warn("skipping a standalone server that is listed beside a cluster: remove it from the list, "+
			"or, if it has replaced the cluster, restart this process with only its address", "address", *address)
	}
}

// A filteringDialer passes each greeting to a standaloneFilter.
type filteringDialer struct {
	gatedDialer
	filter *standaloneFilter
}

func (d filteringDialer) Dial(network, address string) (net.Conn, error) {
	socket, err := d.gatedDialer.Dial(network, address)
	if err != nil {
		return nil, err
	}

	filtered := new(filteredConn)
	filtered.Conn = &greetingRecorder{Conn: socket, onGreeting: func(greeting nats.ServerInfo) {
		filtered.err = d.filter.check(address, greeting)
	}}
	return filtered, nil
}

// A filteredConn closes itself instead of completing the greeting of a server that is skipped.
type filteredConn struct {
	net.Conn
	err error // set during the read that completes the greeting
}

func (c *filteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.err != nil {
		_ = c.Close()
		return 0, c.err
	}
	return n, err
}

// WasOnCluster reports whether the connection has been on a cluster with the node's JetStream.
func (c *Conn) WasOnCluster() bool { return c.standalone.wasOnCluster.Load() }
