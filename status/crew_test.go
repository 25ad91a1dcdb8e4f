// The tests of probe, prom and internal/live are here, too, so that one program links the server for all of them.

package status_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/wire"
	"github.com/natsfabric/natsfabric/status"
)

// A crew is some members of the fabric shop, each with two workers in the group crawl.
type crew struct {
	t       *testing.T
	s       *natstest.Server
	members map[fabric.PID]*fabric.Node
	conns   map[fabric.PID]*nats.Conn
}

func newCrew(t *testing.T, s *natstest.Server, pids ...fabric.PID) *crew {
	c := &crew{t, s, map[fabric.PID]*fabric.Node{}, map[fabric.PID]*nats.Conn{}}
	for _, pid := range pids {
		c.join(pid)
	}
	return c
}

func (c *crew) join(pid fabric.PID) *fabric.Node {
	c.t.Helper()
	nc := c.s.Connect()
	node, err := fabric.Join(c.t.Context(), fabric.Config{Cluster: "shop", PID: pid, Conn: nc, Meta: map[string]string{"zone": "a"}})
	if err != nil {
		c.t.Fatal(err)
	}
	if _, err := balance.Join(c.t.Context(), node, balance.Config{Group: "crawl", Workers: 2}); err != nil {
		c.t.Fatal(err)
	}
	c.members[pid], c.conns[pid] = node, nc
	return node
}

// kill cuts a member off, which ends it for the others.
func (c *crew) kill(pid fabric.PID) {
	c.conns[pid].Close()
	c.members[pid].Leave(context.Background()) // it can tell nobody
	delete(c.members, pid)
}

func (c *crew) leave(pids ...fabric.PID) {
	c.t.Helper()
	for _, pid := range pids {
		if err := c.members[pid].Leave(context.Background()); err != nil {
			c.t.Error(err)
		}
		delete(c.members, pid)
	}
}

func (c *crew) read(cfg status.Config) *status.Fabric {
	c.t.Helper()
	f, err := status.Read(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	return f
}

func text(t *testing.T, v any) string {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// join joins the fabric shop over a link, until the test ends.
func join(t *testing.T, link *natstest.Link, pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{Cluster: "shop", PID: pid, NATS: append(natstest.FastOptions(), nats.InProcessServer(link))}
	for _, f := range tune {
		f(&cfg)
	}
	n, err := fabric.Join(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Leave(context.WithoutCancel(t.Context())) })
	return n
}

func passive(c *fabric.Config) { c.Passive = true }

func electionOf(t *testing.T, n *fabric.Node, name string) *election.Election {
	t.Helper()
	e, err := election.New(n, election.Config{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// lead returns when the node leads an election.
func lead(t *testing.T, n *fabric.Node, name string) *election.Term {
	t.Helper()
	term, err := electionOf(t, n, name).Campaign(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return term
}

// doJob does a job that takes so long.
func doJob(t *testing.T, n *fabric.Node, name string, takes time.Duration) {
	t.Helper()
	if _, err := electionOf(t, n, name).Once(t.Context(), time.Hour, func(context.Context, *election.Term) error { time.Sleep(takes); return nil }); err != nil {
		t.Fatal(err)
	}
}

// report stores what a member says of a stream.
func report(t *testing.T, nc *nats.Conn, r wire.Report) {
	t.Helper()
	r.Key = wire.KeyReport(r.PID, r.Group)
	m := &nats.Msg{Subject: "$KV.fab_shop_production." + r.Key, Data: []byte(text(t, r)), Header: nats.Header{"Fab-Guard": {"0"}}}
	if _, err := nc.RequestMsg(m, time.Second); err != nil {
		t.Fatal(err)
	}
}
