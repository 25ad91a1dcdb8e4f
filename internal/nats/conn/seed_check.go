package conn

import (
	"net"
	"slices"
	"sync/atomic"

	"github.com/nats-io/nats.go"
)

// A seedCheck finds out whether the only listed server advertises addresses that [Connect] makes
// the connection ignore. nats.go does not report ignored addresses, so the check reads them in the
// greeting. It cannot read that of a websocket with compression.
type seedCheck struct {
	listed   listedServers
	greeting atomic.Pointer[nats.ServerInfo] // the latest one; nil if the check does not apply
}

// install makes the check see the greetings, if it applies to o. Gate.Install must have set the
// dialer.
func (s *seedCheck) install(o *nats.Options) {
	s.listed = parseListedServers(listedURLs(o))
	wantsDiscovery := o.AllowReconnect && o.MaxReconnect != 0 && !o.IgnoreDiscoveredServers
	if len(s.listed) != 1 || !wantsDiscovery || insistsOnTLS(o) || !sendsSecret(o) {
		return
	}

	if dialer, ok := o.CustomDialer.(gatedDialer); ok {
		o.CustomDialer = seedDialer{gatedDialer: dialer, check: s, websocket: slices.ContainsFunc(listedURLs(o), isWebsocket)}
	}
}

// A seedDialer passes each greeting to a seedCheck.
type seedDialer struct {
	gatedDialer
	check     *seedCheck
	websocket bool
}

func (d seedDialer) Dial(network, address string) (net.Conn, error) {
	socket, err := d.gatedDialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	record := func(info nats.ServerInfo) { d.check.greeting.Store(&info) }
	return &greetingRecorder{Conn: socket, onGreeting: record, websocket: d.websocket}, nil
}

// IsBoundToSeed reports whether the connection lists one server, and cannot fail over to the others
// that this server advertises, because it has a secret and no TLS.
func (c *Conn) IsBoundToSeed() bool {
	greeting := c.seed.greeting.Load()
	if greeting == nil || greeting.TLSRequired {
		return false
	}

	own := c.NC.ConnectedAddr()
	return slices.ContainsFunc(greeting.ConnectURLs, func(address string) bool {
		return address != own && !c.seed.listed.hasAddress(address)
	})
}
