//go:build unix

package tests

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

// TestLossOfAnEmbeddedServer takes away the server that leads the bucket. Members with the default
// lease must keep all that they hold, also those that were connected to that server. The rows run
// one at a time and beside no other test, because a starved server would be a second fault.
func TestLossOfAnEmbeddedServer(t *testing.T) {
	natstest.Gate(t)
	for _, tt := range []struct {
		name  string
		fault func(*serverHost)
	}{
		{"crash", func(h *serverHost) { h.process.kill() }},
		{"freeze", func(h *serverHost) { h.process.signal(syscall.SIGSTOP) }},
		// The server returns just after the others have begun to replace it.
		{"stall", func(h *serverHost) {
			h.process.signal(syscall.SIGSTOP)
			time.Sleep(900 * time.Millisecond)
			h.process.signal(syscall.SIGCONT)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newServerCluster(t)
			c.flags = []string{"--verbose"}
			c.startAll()
			held := map[string]context.Context{}
			for i := range 2 * len(c.hosts) {
				c.joinAndHold(i, held)
			}

			victim := c.bucketLeader()
			tt.fault(victim)

			// Whatever is still held after more than a lease has been renewed since the fault.
			natstest.Check(t, pause.For(t.Context(), fabric.DefaultLease+time.Second))
			var ended []string
			for what, ctx := range held {
				if ctx.Err() != nil {
					ended = append(ended, fmt.Sprintf("%s has ended: %v", what, context.Cause(ctx)))
				}
			}

			var log []string
			for _, h := range c.hosts {
				h.process.kill()
				log = slices.AppendSeq(log, strings.Lines(h.process.stderr()))
			}
			starved := slices.ContainsFunc(log, func(line string) bool { return strings.Contains(line, "starved=true") })
			if starved && tt.name != "crash" { // starved servers do not wait for a peer that has no route
				t.Skip("the servers were starved of CPU, and then wait longer on purpose; run this test alone")
			}

			namesVictim := func(line string) bool {
				return strings.Contains(line, "starting early elections") && strings.Contains(line, victim.name)
			}
			if len(ended) > 0 || !slices.ContainsFunc(log, namesVictim) {
				t.Errorf("lost %q, want nothing lost and an early election for %s", ended, victim.name)
			}
		})
	}
}

// joinAndHold joins the member with that number, which connects to the servers in turn. It adds the
// contexts of a term, a lock and a share to held.
func (c *serverCluster) joinAndHold(number int, held map[string]context.Context) {
	t := c.t
	t.Helper()
	ctx := natstest.Within(t, 2*nodetest.WaitTimeout)
	name := fmt.Sprint("m", number)

	var urls []string
	for i := range c.hosts {
		urls = append(urls, "tls://"+c.hosts[(number+i)%len(c.hosts)].addr)
	}
	node := natstest.Must(fabric.Join(ctx, fabric.Config{
		Cluster: "shop", PID: fabric.PID(name), Login: login.Context(c.secret("client.json")),
		URL: strings.Join(urls, ","), NATS: []nats.Option{nats.DontRandomize()},
	}))(t)
	t.Cleanup(func() { node.Leave(natstest.Within(t, 100*time.Millisecond)) }) // the servers are gone by then

	e := natstest.Must(election.New(node, election.Config{Name: name}))(t)
	held["the term of "+name] = natstest.Must(e.Campaign(ctx))(t).Context()

	locks := natstest.Must(lock.New(node, lock.Config{}))(t)
	held["the lock of "+name] = natstest.Must(locks.Acquire(ctx, name))(t).Context()

	shares := make(chan context.Context, 8) // more than a lost share would add
	natstest.Must(balance.Join(ctx, node, balance.Config{
		Group: name, Partitions: 1, Mode: balance.StrictIndex, Grace: 100 * time.Millisecond,
		OnAssign: func(ctx context.Context, _ []int) { shares <- fabric.Held(ctx) },
		OnRevoke: func(context.Context, []int) {},
	}))(t)
	held["the share of "+name] = natstest.Await(t, "a share", shares)

	// The renewals of the members are out of step, so that the fault comes late for one of them.
	natstest.Check(t, pause.For(ctx, fabric.DefaultLease/24))
}

// bucketLeader returns the host whose server leads the bucket of the fabric shop.
func (c *serverCluster) bucketLeader() *serverHost {
	t := c.t
	t.Helper()
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	observer := natstest.Must(fabric.Join(ctx, fabric.Config{
		Cluster: "shop", Role: fabric.RoleObserver, Login: login.Context(c.secret("client.json")),
	}))(t)
	defer observer.Leave(ctx)

	js := natstest.Must(observer.JetStream(ctx))(t)
	leader := natstest.Stream(t, js, "KV_fab_shop_production").CachedInfo().Cluster.Leader
	return c.hosts[slices.IndexFunc(c.hosts, func(h *serverHost) bool { return h.name == leader })]
}
