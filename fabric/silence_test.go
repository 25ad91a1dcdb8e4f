package fabric_test

import (
	"bytes"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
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
			events := happenings(t, n)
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
	n, err := c.Conn.Write(p) // a write whose deadline has passed writes nothing, and comes again
	c.c.n.Add(int64(bytes.Count(p[:n], []byte("PING\r\n"))))
	return n, err
}
