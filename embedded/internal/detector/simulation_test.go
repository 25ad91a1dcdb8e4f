package detector_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/embedded/internal/detector"
)

const (
	step      = 5 * time.Millisecond  // the resolution of the simulated time
	maxJitter = 20 * time.Millisecond // of a message on a working link
)

// Two servers have these routes between them. Each delivers its messages in order.
const (
	systemRoute = iota // for Raft, pings and reports
	heartbeatRoute
	routesPerPeer
)

// A simulation runs detectors over links that behave like TCP: a cut link delays its messages until
// it heals, and a paused server reads them when it resumes.
type simulation struct {
	rand     *rand.Rand
	now      time.Duration
	servers  []*simServer
	cutLinks map[[2]int]bool
	busy     bool // the servers exchange other traffic too
	verdicts []timedVerdict

	bandwidth int // of each link, in bytes a second
}

type simServer struct {
	name     string
	id       string
	detector *detector.Detector
	nextTick time.Duration
	down     bool
	paused   bool
	starved  bool                      // most of its ticks are late
	routes   [][routesPerPeer]simRoute // by sender

	distance   time.Duration // the round trip of a link is the greater distance of its ends
	heartbeats bool          // false for a server without early elections
}

// A simRoute is the receiving end of a route. Like nats-server, it counts only complete messages.
type simRoute struct {
	inFlight  []simMessage
	busyUntil time.Duration // when the sender will have written its last message
	received  int64
}

type simMessage struct {
	arrival time.Duration
	size    int // 0 if it is negligible
	ping    bool
	report  *detector.Report
}

type timedVerdict struct {
	detector.Verdict
	at     time.Duration
	server int
}

// newSimulation returns a cluster that has been healthy for a random time.
func newSimulation(seed uint64, servers int) *simulation {
	s := &simulation{rand: rand.New(rand.NewPCG(seed, uint64(servers))), cutLinks: map[[2]int]bool{}}
	s.busy = s.rand.IntN(2) == 0
	s.bandwidth = 100e6
	for i := range servers {
		s.servers = append(s.servers, &simServer{name: serverName(i), heartbeats: s.rand.IntN(3) > 0})
	}
	for i := range servers {
		s.start(i)
	}
	s.run(s.between(time.Second, 2*time.Second))
	return s
}

func serverName(i int) string { return fmt.Sprint("s", i) }

func (s *simulation) between(low, high time.Duration) time.Duration {
	return low + time.Duration(s.rand.Int64N(int64(high-low)))
}

// start starts or restarts a server, with new routes.
func (s *simulation) start(i int) {
	srv := s.servers[i]
	srv.id = fmt.Sprint(srv.name, "/", s.now)
	srv.down = false
	srv.detector = detector.New(srv.name, len(s.servers))
	srv.nextTick = s.now + s.between(step, detector.TickInterval)
	srv.routes = make([][routesPerPeer]simRoute, len(s.servers))
	s.reconnect(i)
}

// reconnect replaces the routes of a server, so that their counters begin at zero.
func (s *simulation) reconnect(i int) {
	clear(s.servers[i].routes)
	for _, other := range s.servers {
		if other.routes != nil {
			other.routes[i] = [routesPerPeer]simRoute{}
		}
	}
}

func (s *simulation) roundTrip(a, b int) time.Duration {
	return max(s.servers[a].distance, s.servers[b].distance)
}

func (s *simulation) setCut(a, b int, cut bool) {
	s.cutLinks[[2]int{a, b}] = cut
	s.cutLinks[[2]int{b, a}] = cut
}

// others returns the indices of all servers but the given ones.
func (s *simulation) others(except ...int) (all []int) {
	for i := range s.servers {
		if !slices.Contains(except, i) {
			all = append(all, i)
		}
	}
	return all
}

func (s *simulation) run(d time.Duration) {
	for end := s.now + d; s.now < end; s.now += step {
		for i, srv := range s.servers {
			if srv.down || srv.paused {
				continue
			}
			// The tick comes first, because a server that resumes may not have read anything yet.
			if s.now >= srv.nextTick {
				s.tick(i)
			}
			s.deliver(i)
			if s.busy {
				s.send(i, s.rand.IntN(len(s.servers)), systemRoute, simMessage{})
			}
		}
	}
}

func (s *simulation) send(from, to, route int, m simMessage) {
	if from == to {
		return
	}
	r := &s.servers[to].routes[from][route]
	r.busyUntil = max(r.busyUntil, s.now) + time.Duration(m.size)*time.Second/time.Duration(s.bandwidth)
	m.arrival = r.busyUntil + s.roundTrip(from, to)/2 + s.between(0, maxJitter)
	r.inFlight = append(r.inFlight, m)
}

func (s *simulation) deliver(to int) {
	srv := s.servers[to]
	for from := range s.servers {
		for route := range routesPerPeer {
			r := &srv.routes[from][route]
			for len(r.inFlight) > 0 && r.inFlight[0].arrival <= s.now && !s.cutLinks[[2]int{from, to}] {
				m := r.inFlight[0]
				r.inFlight = r.inFlight[1:]
				r.received += int64(max(m.size, 1))
				if m.ping {
					s.send(to, from, systemRoute, simMessage{})
				}
				if m.report != nil {
					srv.detector.Receive(*m.report)
				}
			}
		}
	}
}

func (s *simulation) tick(i int) {
	srv := s.servers[i]
	var routes []detector.Route
	for j, peer := range s.servers {
		if j == i || peer.down {
			continue
		}
		for _, r := range srv.routes[j] {
			rtt := time.Millisecond + s.roundTrip(i, j) + max(r.busyUntil-s.now, 0)
			routes = append(routes, detector.Route{Peer: peer.name, ServerID: peer.id, Received: r.received, RTT: rtt})
		}
	}

	delay := s.now - srv.nextTick
	if srv.starved {
		delay += s.between(0, 25*time.Millisecond)
	}
	srv.nextTick = s.now + detector.TickInterval

	v := srv.detector.Tick(delay, routes)
	s.verdicts = append(s.verdicts, timedVerdict{Verdict: v, at: s.now, server: i})
	for j, peer := range s.servers {
		if srv.heartbeats && peer.heartbeats {
			s.send(i, j, heartbeatRoute, simMessage{})
		}
		if slices.Contains(v.Ping, peer.id) {
			s.send(i, j, systemRoute, simMessage{ping: true})
		}
		if len(v.Missing) > 0 {
			s.send(i, j, systemRoute, simMessage{report: &detector.Report{From: srv.name, Missing: v.Missing, Starved: v.Starved}})
		}
	}
}
