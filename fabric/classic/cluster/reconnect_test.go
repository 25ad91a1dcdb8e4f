package cluster_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/fabric/classic/clustertalk"
	"github.com/natsfabric/natsfabric/fabric/classic/raft"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An endpoint is an adapter on the node 1 or 2. Its direct messages go to 2.
type endpoint struct {
	send, broadcast func(text string)
	receive         func() any
}

type openEndpoint func(t *testing.T, node *fabric.Node) endpoint

func clusterEndpoint(cfg cluster.Config) openEndpoint {
	return func(t *testing.T, node *fabric.Node) endpoint {
		n := natstest.Must(cluster.New(node, cfg))(t)
		return endpoint{
			send:      func(text string) { natstest.Check(t, n.Send("2", []byte(text))) },
			broadcast: func(text string) { n.Broadcast([]byte(text)) },
			receive:   func() any { return string(natstest.Await(t, "a message", n.Inbox).Payload) },
		}
	}
}

func clustertalkEndpoint(t *testing.T, node *fabric.Node) endpoint {
	m := natstest.Must(clustertalk.New(node, clustertalk.Config{}))(t)
	return endpoint{
		send:      func(text string) { m.Outbox() <- &clustertalk.Envelope{Pid: 2, Msg: text} },
		broadcast: func(text string) { m.Outbox() <- &clustertalk.Envelope{Pid: clustertalk.BROADCAST, Msg: text} },
		receive:   func() any { return natstest.Await(t, "a message", m.Inbox()).Msg },
	}
}

func raftEndpoint(cfg raft.Config) openEndpoint {
	return func(t *testing.T, node *fabric.Node) endpoint {
		m := natstest.Must(raft.New(node, cfg))(t)
		return endpoint{
			send:      func(text string) { m.Outbox() <- &raft.Envelope{SendTo: 2, Msg: text} },
			broadcast: func(text string) { m.Outbox() <- &raft.Envelope{SendTo: raft.BROADCAST, Msg: text} },
			receive:   func() any { return natstest.Await(t, "a message", m.Inbox()).Msg },
		}
	}
}

func joinOver(t *testing.T, l *natstest.Link, pid fabric.PID) *fabric.Node {
	cfg := fabric.Config{Cluster: "c", PID: pid, NATS: l.Options(), Logger: natstest.Logger(t, string(pid))}
	node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
	t.Cleanup(func() { node.Leave(natstest.Within(t, time.Second)) })
	return node
}

// The table has every classic adapter that carries messages. A restart of the server would not do
// as the fault, because it removes nobody from the view.
func TestAdaptersWhileTheReceiverReconnects(t *testing.T) {
	natstest.Medium(t)
	adapters := map[string]openEndpoint{
		"cluster":                   clusterEndpoint(cluster.Config{}),
		"cluster in mode Standard":  clusterEndpoint(cluster.Config{Mode: fabric.Standard}),
		"clustertalk":               clustertalkEndpoint,
		"raft":                      raftEndpoint(raft.Config{}),
		"raft with Peers":           raftEndpoint(raft.Config{Peers: []int{1, 2}}),
		"raft with Await":           raftEndpoint(raft.Config{Await: true}),
		"raft with Peers and Await": raftEndpoint(raft.Config{Peers: []int{1, 2}, Await: true}),
	}
	forms := map[string]func(i int) (isBroadcast bool){
		"direct":    func(int) bool { return false },
		"broadcast": func(int) bool { return true },
		"both":      func(i int) bool { return i%2 == 0 },
	}
	for adapter, open := range adapters {
		for form, isBroadcast := range forms {
			if adapter == "raft with Await" && form == "both" {
				continue // raft.Config.Await promises no order between them
			}
			if adapter == "cluster in mode Standard" && form == "broadcast" {
				continue // such a broadcast never bounces, so the receiver would stay in the view
			}
			natstest.RunBubble(t, adapter+"/"+form, func(t *testing.T, s *natstest.Server) {
				const count = 200
				node, link := joinOver(t, s.Link(), "1"), s.Link()
				sender, receiver := open(t, node), open(t, joinOver(t, link, "2"))
				time.Sleep(3 * time.Second)

				time.AfterFunc(100*time.Millisecond, link.Sever)
				time.AfterFunc(1100*time.Millisecond, link.Heal)
				removed := false
				for i := range count {
					if isBroadcast(i) {
						sender.broadcast(fmt.Sprint(i))
					} else {
						sender.send(fmt.Sprint(i))
					}
					time.Sleep(20 * time.Millisecond)
					removed = removed || len(node.View().Members) == 1
				}
				if !removed {
					t.Fatal("the receiver has never left the view")
				}

				for i := range count {
					if got := receiver.receive(); got != fmt.Sprint(i) {
						t.Fatalf("received %v, want %d", got, i)
					}
				}
			})
		}
	}
}

func TestSendToACrashedRemoteFailsAfterItsLease(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node, link := joinOver(t, s.Link(), "1"), s.Link()
		n := natstest.Must(cluster.New(node, cluster.Config{}))(t)
		joinOver(t, link, "2")
		time.Sleep(3 * time.Second)

		link.Sever()
		for range 2 { // the first message is the evidence
			time.Sleep(500 * time.Millisecond)
			natstest.Check(t, n.Send("2", nil))
		}
		time.Sleep(fabric.DefaultLease)
		if err := n.Send("2", nil); !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("Send returned %v, want ErrNoPeer", err)
		}
		if err := node.Flush(t.Context()); !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("Flush returned %v, want ErrNoPeer", err)
		}
		if got := node.Stats().Undeliverable; got != 2 {
			t.Errorf("%d messages were reported, want 2", got)
		}
	})
}

// One goroutine often sends to all remotes, so a wait would hold up the others.
func TestSendDoesNotWaitForACrashedRemote(t *testing.T) {
	natstest.Medium(t)
	for _, size := range []int{1, 64 << 10} {
		natstest.RunBubble(t, fmt.Sprint(size), func(t *testing.T, s *natstest.Server) {
			node, link := joinOver(t, s.Link(), "1"), s.Link()
			n := natstest.Must(cluster.New(node, cluster.Config{}))(t)
			remote := joinOver(t, link, "2")
			time.Sleep(3 * time.Second)
			link.Sever()
			time.Sleep(10 * time.Millisecond)
			natstest.Check(t, n.Send("2", nil)) // the evidence
			time.Sleep(500 * time.Millisecond)

			began, accepted := time.Now(), 1
			for range 300 { // more than a window
				if err := n.Send("2", make([]byte, size)); err == nil {
					accepted++
				} else if !errors.Is(err, fabric.ErrUnreachable) {
					t.Fatalf("Send returned %v, want ErrUnreachable", err)
				}
			}
			if took := time.Since(began); took > 100*time.Millisecond {
				t.Errorf("the calls took %v, want no wait", took)
			}

			// A large message does wait, because it may never fit into the window.
			time.AfterFunc(100*time.Millisecond, link.Heal)
			large := natstest.Go(func() error { return n.Send("2", make([]byte, 1<<20)) })
			for range accepted {
				natstest.Must(remote.Receive(natstest.Within(t, 5*time.Second)))(t)
			}
			natstest.Check(t, natstest.Await(t, "the large message", large))
			if m := natstest.Must(remote.Receive(t.Context()))(t); len(m.Data) != 1<<20 {
				t.Errorf("received %d bytes, want the large message", len(m.Data))
			}
		})
	}
}

// Logged broadcasts go ahead of a direct message, and can take the rest of the window.
func TestSendBehindBroadcastsDoesNotWaitForACrashedRemote(t *testing.T) {
	natstest.Medium(t)
	for name, broadcasts := range map[string]int{"they fill it": 56, "they exceed it": 100} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			node, link := joinOver(t, s.Link(), "1"), s.Link()
			n := natstest.Must(cluster.New(node, cluster.Config{}))(t)
			joinOver(t, link, "2")
			time.Sleep(3 * time.Second)
			link.Sever()
			time.Sleep(10 * time.Millisecond)
			for range 200 { // a new link takes 256
				natstest.Check(t, n.Send("2", nil))
			}
			time.Sleep(500 * time.Millisecond)
			for range broadcasts {
				n.Broadcast(nil)
			}

			began := time.Now()
			for range 10 {
				if err := n.Send("2", nil); !errors.Is(err, fabric.ErrUnreachable) {
					t.Fatalf("Send returned %v, want ErrUnreachable", err)
				}
			}
			if took := time.Since(began); took > 150*time.Millisecond {
				t.Errorf("the calls took %v, want at most one short wait", took)
			}
		})
	}
}

// A broadcast waits for room, although the small messages behind it would fit.
func TestSendBehindABlockedBroadcastWaitsOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node, link := joinOver(t, s.Link(), "1"), s.Link()
		n := natstest.Must(cluster.New(node, cluster.Config{}))(t)
		joinOver(t, link, "2")
		time.Sleep(3 * time.Second)
		link.Sever()
		time.Sleep(10 * time.Millisecond)
		natstest.Check(t, n.Send("2", nil))
		time.Sleep(500 * time.Millisecond)

		data := make([]byte, 30_000)
		for full := false; !full; {
			full = n.Send("2", data) != nil
		}

		began := time.Now()
		for range 10 {
			n.Broadcast(data)
			if err := n.Send("2", nil); !errors.Is(err, fabric.ErrUnreachable) {
				t.Fatalf("Send returned %v, want ErrUnreachable", err)
			}
		}
		if took := time.Since(began); took > 150*time.Millisecond {
			t.Errorf("the calls took %v, want at most one short wait", took)
		}
	})
}
