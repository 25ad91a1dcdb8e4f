package conn

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The addresses of these tests, in the order in which nats.go tries them.
const (
	lostAddr    = "127.0.0.1:4222" // of the connection that breaks
	aheadAddr   = "127.0.0.2:4222"
	healthyAddr = "127.0.0.3:4222"
	sharedName  = "both:4222" // resolves to aheadAddr and healthyAddr
)

var (
	nearPath     = path{dial: time.Millisecond, greeting: time.Millisecond}
	busyPath     = path{dial: time.Millisecond, greeting: 100 * time.Millisecond}
	slowPath     = path{dial: 600 * time.Millisecond, greeting: 600 * time.Millisecond}
	frozenPath   = path{dial: time.Millisecond, greeting: 3 * time.Second}
	silentPath   = path{dial: time.Hour}
	refusingPath = path{refused: true}
)

// A serverList says how a client knows the servers other than that at lostAddr.
type serverList struct {
	listed []string // in Config.URL
	pool   []string // what nats.go tries, if that differs

	advertised bool // the first server advertises the pool, so that its cluster name is checked
}

var (
	aheadListed       = serverList{listed: []string{aheadAddr, healthyAddr}}
	aheadDiscovered   = serverList{listed: []string{healthyAddr}, pool: aheadListed.listed}
	aheadAdvertised   = serverList{listed: []string{healthyAddr}, pool: aheadListed.listed, advertised: true}
	aheadInName       = serverList{listed: []string{sharedName}}
	healthyDiscovered = serverList{listed: []string{aheadAddr}, pool: aheadListed.listed}
)

// tokenOf returns the login in the URL of target. No other URL has it.
func tokenOf(target string) string { return "token-" + strings.TrimSuffix(target, ":4222") }

// urlsOf returns the URLs of lostAddr and of others.
func urlsOf(others []string) (urls []string) {
	for _, target := range append([]string{lostAddr}, others...) {
		urls = append(urls, fmt.Sprintf("nats://%s@%s", tokenOf(target), target))
	}
	return urls
}

// connectToLostServer connects to lostAddr. Later attempts take paths, or else get no response.
func connectToLostServer(t *testing.T, s *natstest.Server, servers serverList, paths map[string]path, options ...nats.Option) (*fakeNetwork, *Conn) {
	network := &fakeNetwork{server: s, hosts: map[string][]string{"both": {"127.0.0.2", "127.0.0.3"}}}
	repairedAt := time.Now().Add(20 * time.Second) // so that a client that is stuck fails its test
	network.pathTo = func(address string) path {
		if len(network.sockets) == 0 || time.Now().After(repairedAt) {
			return nearPath
		}
		if p, ok := paths[address]; ok {
			return p
		}
		return silentPath
	}

	if servers.advertised {
		pathTo := network.pathTo
		network.pathTo = func(address string) path {
			p := pathTo(address)
			p.info = &fakeInfo{cluster: "own", advertises: servers.pool}
			return p
		}
	}

	cfg := config(options...)
	cfg.URL = strings.Join(urlsOf(servers.listed), ",")
	c := network.connect(t, cfg)

	// To the dialer, an address is discovered if only the pool has it. One that a server really
	// advertised would come ahead of a listed one only by chance.
	if servers.pool != nil {
		natstest.Check(t, c.NC.SetServerPool(urlsOf(servers.pool)))
	}
	return network, c
}

// A host is lost, and nats.go tries another address before that of a healthy server. With the
// default lease, a term has about 0.4 s left.
func TestReconnectPastAnotherAddress(t *testing.T) {
	natstest.Medium(t)
	const ms = time.Millisecond
	for _, ahead := range []struct {
		name   string
		path   path
		want   string
		within time.Duration
	}{
		{name: "silent", path: silentPath, want: healthyAddr, within: 170 * ms},
		{name: "refusing", path: refusingPath, want: healthyAddr, within: 10 * ms},
		{name: "frozen", path: frozenPath, want: healthyAddr, within: 170 * ms},
		{name: "slow", path: slowPath, want: healthyAddr, within: 170 * ms},
		{name: "only busy", path: busyPath, want: aheadAddr, within: 210 * ms},
	} {
		for _, known := range []struct {
			name    string
			servers serverList
			token   string
		}{
			{name: "listed", servers: aheadListed, token: tokenOf(ahead.want)},
			{name: "discovered", servers: aheadDiscovered, token: tokenOf(ahead.want)},
			{name: "advertised", servers: aheadAdvertised, token: tokenOf(ahead.want)},
			{name: "one of a name's", servers: aheadInName, token: tokenOf(sharedName)},
		} {
			natstest.RunBubble(t, ahead.name+"/"+known.name, func(t *testing.T, s *natstest.Server) {
				paths := map[string]path{aheadAddr: ahead.path, healthyAddr: nearPath}
				network, c := connectToLostServer(t, s, known.servers, paths)

				if took := network.timeReconnect(t, c, serverFallsSilent); took > ahead.within {
					t.Errorf("reconnected after %v, want at most %v", took, ahead.within)
				}

				socket := network.current()
				if socket.address != ahead.want {
					t.Errorf("reconnected to %s, want %s", socket.address, ahead.want)
				}
				if !strings.Contains(socket.login, known.token) {
					t.Errorf("logged in with %q, want the token %s", socket.login, known.token)
				}
			})
		}
	}
}

func TestWhichServerMayOvertake(t *testing.T) {
	natstest.Medium(t)
	const ms = time.Millisecond
	slowToGreet := path{dial: ms, greeting: 600 * ms}
	for _, c := range []struct {
		name    string
		servers serverList
		kind    breakKind
		option  nats.Option
		ahead   path
		want    string
		within  time.Duration
	}{
		{
			name: "a listed one, also after a crash", servers: aheadListed, kind: serverCloses,
			ahead: silentPath, want: healthyAddr, within: 170 * ms,
		},
		{
			name: "a listed one, also with MaxReconnects", servers: aheadListed, option: nats.MaxReconnects(1),
			ahead: silentPath, want: healthyAddr, within: 170 * ms,
		},
		{
			name: "no discovered one", servers: healthyDiscovered,
			ahead: slowToGreet, want: aheadAddr, within: 1210 * ms,
		},
		{
			name: "none that has left the pool", servers: serverList{listed: aheadListed.listed, pool: []string{aheadAddr}},
			ahead: slowToGreet, want: aheadAddr, within: 1210 * ms,
		},
		{
			name: "none if a server accepts after a crash", servers: aheadListed, kind: serverCloses,
			ahead: slowToGreet, want: aheadAddr, within: 1210 * ms,
		},
		{
			name: "none if the client leaves on purpose", servers: aheadListed, kind: clientLeaves,
			ahead: path{dial: 200 * ms}, want: aheadAddr, within: 210 * ms,
		},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			paths := map[string]path{aheadAddr: c.ahead, healthyAddr: nearPath}
			network, cn := connectToLostServer(t, s, c.servers, paths, c.option)

			if took := network.timeReconnect(t, cn, c.kind); took > c.within {
				t.Errorf("reconnected after %v, want at most %v", took, c.within)
			}

			for _, socket := range network.opened()[1:] {
				if socket.address != c.want {
					t.Errorf("opened a socket to %s, want only %s", socket.address, c.want)
				}
			}
		})
	}
}

// Where no race runs, a listed server still gets its turn in the first round.
func TestDiscoveredAddressDefersNoListedOne(t *testing.T) {
	natstest.Medium(t)
	const unreachableAddr = "127.0.0.9:4222"
	listedByName := serverList{listed: []string{sharedName}, pool: []string{unreachableAddr, sharedName}}
	listedByIP := serverList{listed: []string{healthyAddr}, pool: []string{unreachableAddr, healthyAddr}}
	for _, c := range []struct {
		name    string
		servers serverList
		kind    breakKind
		option  nats.Option
	}{
		{name: "the client leaves on purpose", servers: listedByIP, kind: clientLeaves},
		{name: "it has listed a name", servers: listedByName, kind: clientLeaves},
		{name: "it has its own timeout", servers: listedByIP, kind: serverCloses, option: nats.Timeout(time.Second)},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			paths := map[string]path{aheadAddr: nearPath, healthyAddr: nearPath}
			network, cn := connectToLostServer(t, s, c.servers, paths, c.option)

			const limit = shortDialTimeout + 10*time.Millisecond
			if took := network.timeReconnect(t, cn, c.kind); took > limit {
				t.Errorf("reconnected after %v, want at most %v", took, limit)
			}
		})
	}
}

// With a callback that selects the server, nats.go would give up after one attempt of that round.
func TestLastRoundOfMaxReconnectsTriesEveryServer(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		network, c := connectToLostServer(t, s, aheadListed, nil, nats.MaxReconnects(1))
		lastRound := time.Now().Add(nats.DefaultReconnectWait + nats.DefaultReconnectJitter)
		network.pathTo = func(address string) path {
			if address == healthyAddr && !time.Now().Before(lastRound) {
				return nearPath
			}
			return refusingPath
		}

		network.timeReconnect(t, c, serverCloses)

		if got := network.current().address; got != healthyAddr {
			t.Errorf("reconnected to %s, want %s", got, healthyAddr)
		}
	})
}

// Spare sockets count towards max_connections, so the first server that greets spares the others.
func TestServerRaceOpensOneSocketOnALocalNetwork(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const lastAddr = "127.0.0.4:4222"
		servers := serverList{listed: []string{aheadAddr, healthyAddr, lastAddr}}
		network, c := connectToLostServer(t, s, servers, map[string]path{healthyAddr: nearPath, lastAddr: nearPath})

		network.timeReconnect(t, c, serverFallsSilent)
		time.Sleep(connectTimeout)

		if got := len(network.opened()[1:]); got != 1 {
			t.Errorf("the reconnect opened %d sockets, want 1", got)
		}
	})
}

// A socket that waited for its greeting would use up one of the server's max_connections.
func TestLateSpareSocketIsClosedAtOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const lastAddr = "127.0.0.4:4222"
		servers := serverList{listed: []string{aheadAddr, healthyAddr, lastAddr}}
		network, c := connectToLostServer(t, s, servers, map[string]path{
			healthyAddr: {dial: 30 * time.Millisecond},
			lastAddr:    {dial: 100 * time.Millisecond, greeting: time.Second},
		})

		network.timeReconnect(t, c, serverFallsSilent)
		time.Sleep(200 * time.Millisecond)

		sockets := network.opened()
		if last := sockets[len(sockets)-1]; last.address != lastAddr || !last.closed {
			t.Errorf("the last socket leads to %s and is closed: %t; want a closed one to %s", last.address, last.closed, lastAddr)
		}
	})
}

// The attempt that has lost a race times out after the reconnect. If that counted for the next
// break, its first round would skip every address that the client has not used yet.
func TestOvertakenAttemptDefersNoLaterOne(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const unusedAddr = "127.0.0.4:4222"
		paths := map[string]path{healthyAddr: nearPath, unusedAddr: nearPath}
		network, c := connectToLostServer(t, s, aheadListed, paths)
		network.timeReconnect(t, c, serverFallsSilent)
		time.Sleep(2 * connectTimeout)
		natstest.Check(t, c.NC.SetServerPool([]string{healthyAddr, unusedAddr}))

		network.timeReconnect(t, c, clientLeaves)

		if got := network.current().address; got != unusedAddr {
			t.Errorf("reconnected to %s, want %s", got, unusedAddr)
		}
	})
}

// The last round of MaxReconnects turns the race off, which must not last.
func TestServerRaceReturnsAfterALastRound(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		network, c := connectToLostServer(t, s, aheadListed, nil, nats.MaxReconnects(1))
		refuseFor := func(outage time.Duration) {
			end := time.Now().Add(outage)
			network.pathTo = func(address string) path {
				if address == lostAddr && !time.Now().Before(end) {
					return nearPath
				}
				return refusingPath
			}
			network.timeReconnect(t, c, serverCloses)
			time.Sleep(2 * connectTimeout)
		}
		refuseFor(nats.DefaultReconnectWait + nats.DefaultReconnectJitter)
		refuseFor(100 * time.Millisecond)

		network.pathTo = func(address string) path {
			if address == healthyAddr {
				return nearPath
			}
			return silentPath
		}
		natstest.Check(t, c.NC.SetServerPool(urlsOf(aheadListed.listed)))
		const limit = 170 * time.Millisecond
		if took := network.timeReconnect(t, c, serverCloses); took > limit {
			t.Errorf("reconnected after %v, want at most %v", took, limit)
		}
	})
}

func TestCloseEndsTheServerRace(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		paths := map[string]path{lostAddr: refusingPath, aheadAddr: refusingPath, healthyAddr: refusingPath}
		network, c := connectToLostServer(t, s, aheadListed, paths)
		c.Owned = true
		network.current().link.Kill()
		time.Sleep(minServerRaceDelay / 3)

		c.Close()

		network.mu.Lock()
		network.pathTo = func(address string) path {
			t.Errorf("dialed %s after Close", address)
			return refusingPath
		}
		network.mu.Unlock()
		time.Sleep(connectTimeout)
	})
}

// If the winner has left the pool meanwhile, nats.go dials another URL, and would send its login.
func TestWinnerIsTakenOnlyForItsOwnTarget(t *testing.T) {
	for target, want := range map[string]bool{healthyAddr: true, aheadAddr: false} {
		race := &serverRace{winner: healthyAddr, won: make(chan attemptResult, 1), end: func() {}}
		race.won <- attemptResult{address: healthyAddr}

		if _, got := race.takeWinner(target); got != want {
			t.Errorf("takeWinner(%s) with the winner %s = %t, want %t", target, healthyAddr, got, want)
		}
	}
}
