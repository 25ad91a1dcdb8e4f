//go:build unix

package tests

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

// These tests cut off the embedded server that leads a stream. The others elect a successor at once,
// while it goes on serving its own clients.

// isolate cuts the routes of server i until the test ends. Its clients stay connected.
func isolate(t *testing.T, c *natstest.Cluster, i int) {
	for _, j := range []int{(i + 1) % 3, (i + 2) % 3} {
		for _, p := range []*natstest.Proxy{c.Route(i, j), c.Route(j, i)} {
			p.Cut()
			t.Cleanup(p.Heal)
		}
	}
}

// TestHolderOnADeposedServer: the holder stops before its successor starts, and the clients of the
// other servers keep what they hold.
func TestHolderOnADeposedServer(t *testing.T) {
	natstest.Gate(t) // not parallel, because a starved machine costs healthy holders their leases
	setup, _ := nodetest.WithEmbeddedServers(t, natstest.Setup{Proxied: true})
	c := natstest.StartSetup(t, 3, setup)
	nodetest.Leave(t, nodetest.Join(t, c.URL(), "setup"))
	deposed := c.LeaderOf(nodetest.Bucket)
	ctx := natstest.Within(t, 2*nodetest.WaitTimeout)

	// hold returns the contexts of a term and of a lock with this name, once n has both.
	hold := func(n *fabric.Node, name string) (term, locked context.Context, err error) {
		won, err := must(election.New(n, election.Config{Name: name})).Campaign(ctx)
		if err != nil {
			return nil, nil, err
		}
		context.AfterFunc(ctx, func() { _ = won.Resign(ctx) })
		held, err := must(lock.New(n, lock.Config{})).Acquire(ctx, name)
		if err != nil {
			return nil, nil, err
		}
		context.AfterFunc(ctx, func() { _ = held.Release(ctx) })
		return won.Context(), held.Context(), nil
	}
	nodes := make([]*fabric.Node, 3) // the first is a client of the deposed server
	terms, locks := make([]context.Context, 3), make([]context.Context, 3)
	for i := range nodes {
		var err error
		nodes[i] = natstest.Must(fabric.Join(ctx, nodetest.Config(c.URLs()[(deposed+i)%3], nodetest.NumberedPID(i))))(t)
		defer func() { _ = nodes[i].Leave(natstest.Within(t, time.Second)) }()
		terms[i], locks[i], err = hold(nodes[i], fmt.Sprint("own", i))
		natstest.Check(t, err)
	}

	termTaken := natstest.Go(func() error {
		_, err := must(election.New(nodes[1], election.Config{Name: "own0"})).Campaign(ctx)
		return cmp.Or(err, nodetest.ErrorUnless(terms[0].Err() != nil, "the successor leads while the old term is valid"))
	})
	lockTaken := natstest.Go(func() error {
		_, err := must(lock.New(nodes[2], lock.Config{})).Acquire(ctx, "own0")
		return cmp.Or(err, nodetest.ErrorUnless(locks[0].Err() != nil, "the successor has the lock while the old holder does"))
	})
	isolate(t, c, deposed)
	natstest.Check(t, natstest.Await(t, "the successor's term", termTaken))
	natstest.Check(t, natstest.Await(t, "the successor's lock", lockTaken))

	for i := 1; i < len(nodes); i++ {
		if term, held := context.Cause(terms[i]), context.Cause(locks[i]); term != nil || held != nil {
			t.Errorf("a client of a healthy server has lost its term (%v) or its lock (%v)", term, held)
		}
	}
}

// TestStaleReadWindow measures for how long the deposed leader still returns the old value after its
// successor has stored a new one. It is longest if that server is also JetStream's meta leader, and
// has just become the leader of both, because it checks its quorum every 10 s from then on.
func TestStaleReadWindow(t *testing.T) {
	natstest.Slow(t)
	for _, leadsMeta := range []bool{false, true} {
		t.Run(fmt.Sprint("meta leader ", leadsMeta), func(t *testing.T) {
			t.Parallel()
			setup, systemLogin := nodetest.WithEmbeddedServers(t, natstest.Setup{Proxied: true})
			c := natstest.StartSetup(t, 3, setup)
			const deposed = 0
			system := natstest.Dial(t, c.Addr(1), systemLogin)
			old, healthy := natstest.Dial(t, c.URLs()[deposed]), natstest.Dial(t, c.URLs()[1])
			natstest.CreateStream(t, natstest.JetStream(t, healthy), jetstream.StreamConfig{Name: "S", Subjects: []string{"k"}, Replicas: 3})
			put := func(value string) func() error {
				return func() error {
					_, err := natstest.JetStream(t, healthy).Publish(natstest.Within(t, 100*time.Millisecond), "k", []byte(value))
					return err
				}
			}

			// Another server leads in between, so that the deposed one has only just begun to.
			handLeadershipTo(t, system, "META.LEADER.STEPDOWN", 1, func() int { return metaLeader(t, c) })
			handLeadershipTo(t, healthy, "STREAM.LEADER.STEPDOWN.S", 1, func() int { return c.LeaderOf("S") })
			if leadsMeta {
				handLeadershipTo(t, system, "META.LEADER.STEPDOWN", deposed, func() int { return metaLeader(t, c) })
			}
			handLeadershipTo(t, healthy, "STREAM.LEADER.STEPDOWN.S", deposed, func() int { return c.LeaderOf("S") })
			nodetest.Until(t, put("old"))
			nodetest.Until(t, func() error {
				return nodetest.ErrorUnless(lastValue(old) == "old", "the leader does not return the value")
			})

			isolate(t, c, deposed)
			cut := time.Now()
			nodetest.Until(t, put("new"))
			written := time.Now()
			lastStale := written
			for time.Since(written) < kv.MaxStaleTime+3*time.Second {
				if lastValue(old) == "old" {
					lastStale = time.Now()
				}
				time.Sleep(100 * time.Millisecond)
			}

			window := lastStale.Sub(written)
			t.Logf("the successor wrote %v after the cut, and reads were stale for %v more", written.Sub(cut).Round(time.Millisecond), window.Round(time.Millisecond))
			if window >= kv.MaxStaleTime || leadsMeta && window == 0 {
				t.Errorf("reads were stale for %v, want more than 0 and less than %v", window, kv.MaxStaleTime)
			}
		})
	}
}

// handLeadershipTo sends a request to step down to the JetStream API, until leader returns the server to.
func handLeadershipTo(t *testing.T, nc *nats.Conn, stepDown string, to int, leader func() int) {
	t.Helper()
	for began := time.Now(); leader() != to; time.Sleep(300 * time.Millisecond) {
		_, err := nc.Request("$JS.API."+stepDown, fmt.Appendf(nil, `{"placement":{"preferred":"n%d"}}`, to), time.Second)
		if time.Since(began) > nodetest.WaitTimeout {
			t.Fatalf("%s does not make server %d the leader: %v", stepDown, to, err)
		}
	}
}

// lastValue returns the newest message of the stream S that the server of nc has, or "" after an error.
func lastValue(nc *nats.Conn) string {
	var resp struct{ Message struct{ Data []byte } }
	if m, err := nc.Request("$JS.API.STREAM.MSG.GET.S", []byte(`{"last_by_subj":"k"}`), time.Second); err == nil {
		_ = json.Unmarshal(m.Data, &resp)
	}
	return string(resp.Message.Data)
}

// metaLeader returns the server that is JetStream's meta leader, or -1 if there is none.
func metaLeader(t *testing.T, c *natstest.Cluster) int {
	t.Helper()
	resp := natstest.Must(http.Get("http://" + c.Monitor(0) + "/jsz"))(t) //nolint:noctx // on loopback
	defer resp.Body.Close()
	var jsz struct {
		Meta struct{ Leader string } `json:"meta_cluster"`
	}
	natstest.Check(t, json.NewDecoder(resp.Body).Decode(&jsz))
	return slices.Index([]string{"n0", "n1", "n2"}, jsz.Meta.Leader)
}
