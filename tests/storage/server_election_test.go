package storage

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
)

// A leasedWork calls hold while n has a term, a lock or a share.
type leasedWork func(ctx context.Context, n *fabric.Node, hold func(context.Context) error) error

// leasedWorks returns each kind of work. With a grace of 0, it has its default settings.
func leasedWorks(grace time.Duration) map[string]leasedWork {
	return map[string]leasedWork{
		"term": func(ctx context.Context, n *fabric.Node, hold func(context.Context) error) error {
			e := must(election.New(n, election.Config{Name: string(n.PID()), Grace: grace}))
			return e.Lead(ctx, func(ctx context.Context, _ *election.Term) error { return hold(ctx) })
		},
		"job": func(ctx context.Context, n *fabric.Node, hold func(context.Context) error) error {
			e := must(election.New(n, election.Config{Name: string(n.PID()), Grace: grace}))
			return e.Each(ctx, election.Every(time.Second), func(ctx context.Context, _ *election.Term, _ time.Time) error { return hold(ctx) })
		},
		"lock": func(ctx context.Context, n *fabric.Node, hold func(context.Context) error) error {
			locker := must(lock.New(n, lock.Config{Grace: grace}))
			return locker.Do(ctx, string(n.PID()), func(ctx context.Context, _ *lock.Lock) error { return hold(ctx) })
		},
		"share": func(ctx context.Context, n *fabric.Node, hold func(context.Context) error) error {
			cfg := balance.Config{Group: string(n.PID()), Mode: balance.StrictIndex, Grace: grace}
			return balance.Run(ctx, n, cfg, func(ctx context.Context, _ *balance.Task) error { return hold(ctx) })
		},
		"consumer": func(ctx context.Context, n *fabric.Node, hold func(context.Context) error) error {
			c := must(consume.Join(ctx, n, consume.Config{Stream: "ORDERS", Group: string(n.PID()), KeyToken: 2}))
			return c.Handle(ctx, func(ctx context.Context, _ *consume.Message) error { return hold(ctx) })
		},
	}
}

// With the advised lease, no work ends in nats-server's longest election, wherever that falls
// between two renewals. Each kind has a node of its own, so that it cannot profit from another's
// early renewals.
func TestWorkOutlastsAServerElection(t *testing.T) {
	natstest.Gate(t)
	graces := map[string]time.Duration{"default": 0, "command": 1100 * time.Millisecond, "long": 3 * time.Second}
	for name, frozen := range map[string]bool{"crash": false, "freeze": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			js := natstest.JetStream(t, s.Connect())
			nodetest.MakeStreams(t, js, 1)
			natstest.Must(js.Publish(t.Context(), "orders.a", nil))(t)

			front := newClusterFront(s)
			var nodes []*fabric.Node
			for setting, grace := range graces {
				for kind, work := range leasedWorks(grace) {
					n := front.join(t, fabric.PID(kind+"-"+setting))
					keepWorking(t, n, work)
					nodes = append(nodes, n)
				}
			}

			const elections = 8
			for i := range time.Duration(elections) {
				time.Sleep(2*time.Second + kv.ReplicatedLease/4*i/elections)
				elect := front.loseLeader(frozen)
				time.Sleep(replicas.MaxElectionTime)
				for _, n := range nodes {
					if left := n.LeaseLeft(); left > n.Lease()-replicas.MaxElectionTime {
						t.Fatalf("%s has %v of its lease left, so the election did not stop its renewals", n.PID(), left)
					}
				}
				elect()
			}
			time.Sleep(kv.ReplicatedLease)
		})
	}
}

// keepWorking returns when work has begun, and fails the test if it is interrupted before stop is
// called or the test ends.
func keepWorking(t *testing.T, n *fabric.Node, work leasedWork) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var began atomic.Bool
	done := natstest.Go(func() error {
		return work(ctx, n, func(held context.Context) error {
			began.Store(true)
			select {
			case <-held.Done():
			case <-ctx.Done():
			}
			if ctx.Err() == nil {
				t.Errorf("%s was interrupted: %v", n.PID(), context.Cause(held))
			}
			return nil
		})
	})

	stop = sync.OnceFunc(func() {
		cancel()
		<-done
	})
	t.Cleanup(stop)
	natstest.Eventually(t, "the work of "+string(n.PID()), began.Load)
	return stop
}

// Package fabric spells out its default for its documentation.
func TestEarlyRenewalsKnowTheDefaultLease(t *testing.T) {
	if lease.DefaultLease != fabric.DefaultLease {
		t.Errorf("lease.DefaultLease = %v, want %v", lease.DefaultLease, fabric.DefaultLease)
	}
}

func TestEarlyRenewalsEndWithTheWork(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js := natstest.JetStream(t, s.Connect())
		nodetest.MakeStreams(t, js, 1)
		natstest.Must(js.Publish(t.Context(), "orders.a", nil))(t)

		front := newClusterFront(s)
		works := leasedWorks(3 * time.Second)
		for kind, work := range works {
			stop := keepWorking(t, front.join(t, fabric.PID(kind)), work)
			stop()
		}
		idle := balance.Config{Group: "g", Mode: balance.StrictIndex, NotReady: true, OnRevoke: func(context.Context, []int) {}}
		natstest.Must(balance.Join(t.Context(), front.join(t, "idle"), idle))(t)

		renewals := natstest.Must(s.Connect().SubscribeSync("$KV.*.s.*"))(t)
		time.Sleep(time.Minute)
		got, _, _ := renewals.Pending()
		if each := got / (len(works) + 1); each < 16 || each > 19 {
			t.Errorf("a member that holds nothing renews %d times a minute, want about 17", each)
		}
	})
}

// A clusterFront makes one server look like three behind one address, because a real cluster cannot
// run in fake time.
type clusterFront struct {
	s    *natstest.Server
	link atomic.Pointer[natstest.Link] // to the server that gets new connections
}

func newClusterFront(s *natstest.Server) *clusterFront {
	f := &clusterFront{s: s}
	f.link.Store(s.Link())
	return f
}

func (f *clusterFront) join(t *testing.T, pid fabric.PID) *fabric.Node {
	dial := func(c *fabric.Config) { c.NATS = []nats.Option{nats.SetCustomDialer(f)} }
	return nodetest.Join(t, "127.0.0.1:1", pid, nodetest.WithLease(kv.ReplicatedLease), dial)
}

func (f *clusterFront) Dial(string, string) (net.Conn, error) {
	c, err := f.link.Load().InProcessConn()
	return &threeReplicasConn{Conn: c}, err
}

// loseLeader freezes or crashes the server that has all connections and leads all streams.
func (f *clusterFront) loseLeader(frozen bool) (elect func()) {
	silence := func([]byte) []byte { return nil }
	resumeAPI := f.s.Intercept("$JS.API.>", silence)
	lost := f.link.Swap(f.s.Link())

	var resumeWrites func()
	if frozen {
		resumeWrites = f.s.Intercept("$KV.>", silence)
		lost.Cut()
	} else {
		resumeWrites = f.s.Leaderless("none", "$KV.>")
		lost.Sever()
	}
	return func() {
		resumeAPI()
		resumeWrites()
	}
}

// A threeReplicasConn tells its client that each stream has three replicas.
type threeReplicasConn struct {
	net.Conn
	tail []byte // the last bytes that were read, because a read can end within the field
}

func (c *threeReplicasConn) Read(p []byte) (int, error) {
	const field = `"num_replicas":`
	n, err := c.Conn.Read(p)
	data := bytes.ReplaceAll(slices.Concat(c.tail, p[:n]), []byte(field+"1"), []byte(field+"3"))
	copy(p, data[len(c.tail):])
	c.tail = data[max(len(data)-len(field), 0):]
	return n, err
}
