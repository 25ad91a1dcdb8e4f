package detector_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/detector"
)

const (
	step     = 5 * time.Millisecond  // the resolution of the simulated time
	maxDelay = 20 * time.Millisecond // of a message on a working link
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
}

type simServer struct {
	name     string
	starts   int
	detector *detector.Detector
	nextTick time.Duration
	down     bool
	paused   bool
	starved  bool           // most of its ticks are late
	inbox    [][]simMessage // by sender
	received []int64        // by sender
}

func (s *simServer) id() string { return fmt.Sprint(s.name, "/", s.starts) }

type simMessage struct {
	arrival time.Duration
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
	for i := range servers {
		s.servers = append(s.servers, &simServer{name: serverName(i)})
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
	srv.starts++
	srv.down = false
	srv.detector = detector.New(srv.name, len(s.servers))
	srv.nextTick = s.now + s.between(step, detector.TickInterval)
	srv.inbox = make([][]simMessage, len(s.servers))
	srv.received = make([]int64, len(s.servers))
	for _, other := range s.servers {
		if other.inbox != nil {
			other.inbox[i] = nil
			other.received[i] = 0
		}
	}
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
				s.send(i, s.rand.IntN(len(s.servers)), simMessage{})
			}
		}
	}
}

func (s *simulation) send(from, to int, m simMessage) {
	if from != to {
		m.arrival = s.now + s.between(0, maxDelay)
		s.servers[to].inbox[from] = append(s.servers[to].inbox[from], m)
	}
}

func (s *simulation) deliver(to int) {
	srv := s.servers[to]
	for from := range s.servers {
		for len(srv.inbox[from]) > 0 && srv.inbox[from][0].arrival <= s.now && !s.cutLinks[[2]int{from, to}] {
			m := srv.inbox[from][0]
			srv.inbox[from] = srv.inbox[from][1:]
			srv.received[from]++
			if m.ping {
				s.send(to, from, simMessage{})
			}
			if m.report != nil {
				srv.detector.Receive(*m.report)
			}
		}
	}
}

func (s *simulation) tick(i int) {
	srv := s.servers[i]
	var routes []detector.Route
	for _, j := range s.others(i) {
		if peer := s.servers[j]; !peer.down {
			routes = append(routes, detector.Route{Peer: peer.name, ServerID: peer.id(), Received: srv.received[j]})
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
		if slices.Contains(v.Ping, peer.id()) {
			s.send(i, j, simMessage{ping: true})
		}
		if len(v.Missing) > 0 {
			s.send(i, j, simMessage{report: &detector.Report{From: srv.name, Missing: v.Missing, Starved: v.Starved}})
		}
	}
}
