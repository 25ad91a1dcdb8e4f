package conn

import (
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// unreachableIP never responds, and attempts on it take none of the paths.
const unreachableIP = "127.0.0.9"

// pathsInTurn gives each attempt the next of paths, and repeats the last one.
func pathsInTurn(paths []path) func(address string) path {
	return func(address string) path {
		if strings.HasPrefix(address, unreachableIP) {
			return silentPath
		}
		next := paths[0]
		if len(paths) > 1 {
			paths = paths[1:]
		}
		return next
	}
}

func TestRedial(t *testing.T) {
	natstest.Medium(t)
	const (
		ms   = time.Millisecond
		one  = "127.0.0.1:1"
		list = "127.0.0.1:1,127.0.0.1:2"
	)
	var (
		near       = path{dial: ms, greeting: ms}
		far        = path{dial: 80 * ms, greeting: 80 * ms}
		busy       = path{dial: ms, greeting: 80 * ms}
		farByProxy = path{dial: ms, greeting: 200 * ms}
		slowDNS    = path{dial: 1500 * ms, greeting: ms}
		frozen     = path{dial: ms, greeting: 5 * time.Second}
		vanished   = path{dial: time.Hour, greeting: 0}
		refused    = path{refused: true}
	)
	hosts := map[string][]string{
		"one-ip":     {"127.0.0.1"},
		"three-ips":  {"127.0.0.1", "127.0.0.2", "127.0.0.3"},
		"dual-stack": {"127.0.0.1", "::1"},
		"bad-first":  {unreachableIP, "127.0.0.1"},
		"bad-last":   {"127.0.0.1", unreachableIP},
	}
	for _, c := range []struct {
		name   string
		url    string
		closed bool // the server closes the first connection, instead of going silent
		paths  []path
		within time.Duration
	}{
		{"closed", one, true, []path{near}, 10 * ms},
		{"closed, then vanished", one, true, []path{near, vanished, vanished, near}, 100 * ms},
		{"closed, then busy", one, true, []path{near, farByProxy}, 410 * ms},
		{"frozen", one, false, []path{near, frozen, frozen, frozen, frozen, frozen, near}, 400 * ms},
		{"vanished", one, false, []path{near, vanished, vanished, near}, 80 * ms},
		{"all distant", one, false, []path{far}, 240 * ms},
		{"all distant, one frozen", one, false, []path{far, frozen, far}, 670 * ms},
		{"all behind a proxy", one, false, []path{farByProxy}, 401 * ms},
		{"the others are busy", one, false, []path{near, busy}, 310 * ms},
		{"the others are distant", one, false, []path{near, far}, 380 * ms},
		{"the others are behind a proxy", one, false, []path{near, farByProxy}, 800 * ms},
		{"the others in a list are distant", list, false, []path{near, farByProxy}, 401 * ms},
		{"the network has become slow", one, false, []path{far, {dial: ms, greeting: 900 * ms}}, 3500 * ms},
		{"DNS has become slow", "localhost:1", false, []path{near, slowDNS}, 1502 * ms},
		{"a name, frozen", "one-ip:1", false, []path{near, frozen, frozen, near}, 80 * ms},
		{"a balancer in three zones", "three-ips:1", false, []path{near, frozen, frozen, frozen, frozen, frozen, near}, 400 * ms},
		{"a balancer in three zones, vanished", "three-ips:1", true, []path{near, vanished, vanished, near}, 100 * ms},
		{"three servers of one name, two of them slow", "three-ips:1", false, []path{near, frozen, farByProxy}, 440 * ms},
		{"IPv4 and IPv6, frozen", "dual-stack:1", false, []path{near, frozen, frozen, near}, 80 * ms},
		{"IPv4 and IPv6, one refuses", "dual-stack:1", false, []path{near, frozen, refused, frozen, near}, 80 * ms},
		{"IPv4 and IPv6, restarting", "dual-stack:1", true, []path{near, refused, refused, refused, refused, near}, 40 * ms},
		{"restarting, the first address is unreachable", "bad-first:1", true, []path{near, refused, refused, near}, 150 * ms},
		{"restarting, the last address is unreachable", "bad-last:1", true, []path{near, refused, refused, near}, 100 * ms},
		{"IPv4 and IPv6 in a list", "dual-stack:1,127.0.0.1:2", false, []path{near, refused, frozen, frozen, near}, 80 * ms},
		{"IPv4 and IPv6, both have become slow", "dual-stack:1", false, []path{near, {dial: 1200 * ms}}, 1201 * ms},
		{"three servers of one name, two greet after a second", "three-ips:1", false, []path{near, frozen, {greeting: 1200 * ms}}, 2500 * ms},
		{"a late attempt greets after a second", "three-ips:1", false, []path{far, frozen, frozen, {greeting: 1900 * ms}, frozen}, 4700 * ms},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			cfg := config()
			cfg.URL = c.url
			network := &fakeNetwork{server: s, hosts: hosts, pathTo: pathsInTurn(c.paths)}
			cn := network.connect(t, cfg)

			kind := serverFallsSilent
			if c.closed {
				kind = serverCloses
			}
			if took := network.timeReconnect(t, cn, kind); took > c.within {
				t.Errorf("reconnected after %v, want at most %v", took, c.within)
			}
		})
	}
}

// A client that was given one URL learns other addresses from its server.
func TestRedialIsQuickOnlyOnTheBrokenAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const broken, discovered = "127.0.0.1:1", "127.0.0.1:2"
		c := &Conn{}
		c.reconnect.gate = &c.gate
		o := nats.GetDefaultOptions()
		o.Servers = []string{broken}
		for _, option := range c.options(config()) {
			natstest.Check(t, option(&o))
		}
		silent := &livenessConn{address: broken}
		silent.aborted.Store(true)
		c.gate.redialer.recordBreak(silent)

		for address, want := range map[string]time.Duration{broken: minQuickTimeout, discovered: 0} {
			if _, got := c.gate.redialer.timeoutsFor(address); got != want {
				t.Errorf("timeout for the greeting of %s = %v, want %v", address, got, want)
			}
		}
	})
}

func TestRedialKeepsUsualTimeouts(t *testing.T) {
	url := func(url string) nats.Option {
		return func(o *nats.Options) error {
			o.Servers = []string{url}
			return nil
		}
	}
	for name, option := range map[string]nats.Option{
		"websocket":        url("ws://localhost"),
		"secure websocket": url("WSS://localhost"),
		"TLS first":        nats.TLSHandshakeFirst(),
		"own dialer":       nats.SetCustomDialer(&net.Dialer{}),
		"own timeout":      nats.Timeout(time.Minute),
		"own delay":        nats.ReconnectWait(time.Second),
	} {
		c := &Conn{}
		c.reconnect.gate = &c.gate
		o := nats.GetDefaultOptions()
		for _, option := range c.options(config(option)) {
			natstest.Check(t, option(&o))
		}
		if c.gate.redialer != nil {
			t.Errorf("%s: attempts get short timeouts, want the usual ones", name)
		}
	}
}
