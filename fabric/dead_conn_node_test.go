package fabric_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A server that falls silent is found after 11/16 of a lease; one that is only quiet is not
// found to be.
func TestSilentServerIsFound(t *testing.T) {
	for _, cut := range []struct {
		name  string
		how   func(*natstest.Link)
		limit time.Duration
	}{
		{"both ways", (*natstest.Link).Cut, 3500 * time.Millisecond},
		{"answers only", (*natstest.Link).CutReplies, 3500 * time.Millisecond},
	} {
		natstest.RunBubble(t, cut.name, func(t *testing.T, s *natstest.Server) {
			// Without FastOptions: with the node's own.
			n, link := joinLink(t, s, "a", func(c *fabric.Config) {
				c.NATS = c.NATS[len(natstest.FastOptions()):]
			})
			events := collectEvents(t, n)
			select {
			case e := <-events:
				t.Fatalf("quiet, and %v", e.Kind)
			case <-time.After(time.Minute):
			}
			began := time.Now()
			cut.how(link)
			expect(t, events, fabric.Disconnected) // its lease may be over just before
			if took := time.Since(began); took > cut.limit {
				t.Errorf("%v after %v, want within %v", fabric.Disconnected, took, cut.limit)
			}
			link.Heal()
			expect(t, events, fabric.Reconnected)
			n.Leave(t.Context())
		})
	}
}

// A server that falls silent is found as soon, by who waits for it to take what they send.
func TestSilentServerIsFoundBySenders(t *testing.T) {
	natstest.Slow(t)
	s := natstest.Start(t)
	way := natstest.NewProxy(t, strings.TrimPrefix(s.URL(), "nats://"), 1)
	ctx := within(t, 40*time.Second) // a write alone is given up after a minute
	n, err := fabric.Join(ctx, fabric.Config{Cluster: "c", PID: "a", URL: "nats://" + way.Addr(), Lease: fabric.MinLease})
	natstest.Check(t, err)
	way.Cut()
	for data := make([]byte, 32<<10); err == nil; { // until the way holds no more, and longer
		err = n.Send(ctx, "b", data)
	}
	if !errors.Is(err, fabric.ErrDisconnected) {
		t.Errorf("Send: %v, want ErrDisconnected", err)
	}
	way.Heal()
	leave(t, n)
}

// A process whose renewals are acknowledged hardly pings, though one answer is a fiftieth of a
// lease later than another.
func TestPingsAreFew(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		pings := &pingCounter{link: s.Link()}
		n, _ := joinLink(t, s, "a", func(c *fabric.Config) { c.NATS = []nats.Option{nats.InProcessServer(pings)} })
		began := pings.n.Load()
		for began := time.Now(); time.Since(began) < time.Minute; <-time.After(97 * time.Millisecond) {
			pings.link.CutReplies()
			<-time.After(100 * time.Millisecond)
			pings.link.Heal()
		}
		if n := pings.n.Load() - began; n > 1 {
			t.Errorf("%d pings in a minute, in 12 leases", n)
		}
		n.Leave(t.Context())
	})
}

// A pingCounter counts what its connections ask the server.
type pingCounter struct {
	link *natstest.Link
	n    atomic.Int64
}

func (c *pingCounter) InProcessConn() (net.Conn, error) {
	conn, err := c.link.InProcessConn()
	if err != nil {
		return nil, err
	}
	return &pingCounterConn{conn, c}, nil
}

type pingCounterConn struct {
	net.Conn
	c *pingCounter
}

func (c *pingCounterConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p) // a write whose deadline has passed writes nothing, and is retried
	c.c.n.Add(int64(bytes.Count(p[:n], []byte("PING\r\n"))))
	return n, err
}

// The store takes no writes for longer than a lease, at any phase of the renewals.
// Nobody is expelled, also where leases differ.
func TestOutageExpelsNobody(t *testing.T) {
	natstest.Slow(t)
	for _, away := range []time.Duration{4 * time.Second, 6 * time.Second, 8 * time.Second, 30 * time.Second} {
		natstest.RunBubble(t, away.String(), func(t *testing.T, s *natstest.Server) {
			var nodes []*fabric.Node
			var pids []fabric.PID
			for i, lease := range []time.Duration{5, 5, 1, 2, 5} {
				pid := fmt.Sprint("n", i)
				pids = append(pids, fabric.PID(pid))
				nodes = append(nodes, join(t, s, pid, leaseOf(lease*time.Second)))
			}
			await(t, nodes[0], pids...)
			for round := range 3 {
				time.Sleep(11*time.Second + time.Duration(round)*600*time.Millisecond)
				epoch := nodes[0].View().Epoch
				s.Stop()
				time.Sleep(away)
				s.Start()
				time.Sleep(20 * time.Second)
				for _, n := range nodes {
					if v := n.View(); v.Epoch != epoch || !same(v, pids) {
						t.Errorf("after outage %d, %s has %v in epoch %d, was %d", round, n.PID(), v.Members, v.Epoch, epoch)
					}
					if n.Incarnation() == 0 {
						t.Errorf("after outage %d, %s has no lease", round, n.PID())
					}
				}
			}
		})
	}
}

// After an outage who comes back later than the others is not expelled, either: its lease
// is counted from the end of the outage.
func TestOutageExpelsNobodyWhoIsLate(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a"), join(t, s, "b")
		late, link := joinLink(t, s, "late")
		await(t, a, "a", "b", "late")
		epoch := a.View().Epoch
		s.Stop()
		link.Cut()
		time.Sleep(ttl * 7 / 10) // the coordinator goes on
		s.Start()
		time.Sleep(ttl * 6 / 10)
		link.Heal()
		time.Sleep(4 * ttl)
		for _, n := range []*fabric.Node{a, b, late} {
			if v := n.View(); v.Epoch != epoch || n.Incarnation() == 0 {
				t.Errorf("%s has %v in epoch %d, was %d", n.PID(), v.Members, v.Epoch, epoch)
			}
		}
	})
}

// The server is frozen, and then does what it was sent meanwhile. The coordinator
// has a longer lease than the others, so it notices later than theirs run out.
func TestFrozenServerExpelsNobody(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var nodes []*fabric.Node
		var links []*natstest.Link
		var pids []fabric.PID
		for i, lease := range []time.Duration{10, 1, 1, 1} {
			pid := fmt.Sprint("n", i)
			n, l := joinLink(t, s, pid, leaseOf(lease*time.Second))
			nodes, links, pids = append(nodes, n), append(links, l), append(pids, fabric.PID(pid))
		}
		await(t, nodes[0], pids...)
		freezes := []time.Duration{}
		for i := range 20 {
			freezes = append(freezes, 1500*time.Millisecond+time.Duration(i)*100*time.Millisecond)
			// As soon as one could be ended for its silence, what it sent meanwhile arrives.
			freezes = append(freezes, 1015*time.Millisecond+time.Duration(i)*5*time.Millisecond)
		}
		for round, freeze := range freezes {
			time.Sleep(12*time.Second + time.Duration(round)*130*time.Millisecond)
			epoch := nodes[0].View().Epoch
			for _, l := range links {
				l.Cut()
			}
			time.Sleep(freeze)
			for _, l := range links {
				l.Heal()
			}
			time.Sleep(15 * time.Second)
			for _, n := range nodes {
				if v := n.View(); v.Epoch != epoch || !same(v, pids) {
					t.Fatalf("after freeze %d of %v, %s has %v in epoch %d, was %d", round, freeze, n.PID(), v.Members, v.Epoch, epoch)
				}
			}
		}
	})
}

// TestOfflineTTL: a message says for how long it may wait for the connection; the others
// wait as the node's Config says.
func TestOfflineTTL(t *testing.T) {
	natstest.Medium(t)
	for _, all := range []time.Duration{0, 30 * time.Second} {
		natstest.RunBubble(t, fmt.Sprint(all), func(t *testing.T, s *natstest.Server) {
			began := time.Now()
			lapsed := make(map[uint64]time.Duration)
			a, la := joinLink(t, s, "a", func(c *fabric.Config) {
				c.Offline.TTL, c.Lease = all, time.Minute
				c.OnUndeliverable = func(u fabric.Undeliverable) {
					if !errors.Is(u, fabric.ErrDisconnected) {
						t.Errorf("told %v", u)
					}
					lapsed[u.ID] = time.Since(began).Round(time.Second)
				}
			})
			b := join(t, s, "b")
			await(t, a, "a", "b")
			la.Sever()
			for e := range a.Events(within(t, time.Minute)) {
				if e.Kind == fabric.Disconnected {
					break
				}
			}
			began = time.Now()
			for id, ttl := range []time.Duration{1: 40 * time.Second, 2: 0, 3: 10 * time.Second, 4: -1, 5: time.Minute} {
				if id == 0 {
					continue
				}
				err := a.SendMsg(t.Context(), &fabric.Message{To: "b", ID: uint64(id), TTL: ttl, Data: []byte("x")})
				if kept := ttl > 0 || ttl == 0 && all > 0; kept != (err == nil) || !kept && !errors.Is(err, fabric.ErrDisconnected) {
					t.Errorf("message %d: %v, want kept %v", id, err, kept)
				}
			}
			time.Sleep(35 * time.Second)
			want := map[uint64]time.Duration{3: 10 * time.Second}
			if all > 0 {
				want[2] = all
			}
			synctest.Wait()
			if fmt.Sprint(lapsed) != fmt.Sprint(want) {
				t.Errorf("lapsed: %v, want %v", lapsed, want)
			}
			la.Heal()
			for _, id := range []uint64{1, 5} {
				if m := receiveMail(t, b); m.ID != id || m.TTL != 0 {
					t.Errorf("received %d, want %d", m.ID, id)
				}
			}
			expectNoMessage(t, b, time.Minute)
		})
	}
}
