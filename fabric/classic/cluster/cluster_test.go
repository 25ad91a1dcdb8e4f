package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// start starts a node on a link that can be cut. leave has it leave the fabric.
func start(t *testing.T, s *natstest.Server, pid fabric.PID, cfg cluster.Config) (n *cluster.Node, f *fabric.Node, link *natstest.Link) {
	t.Helper()
	link = s.Link()
	f, err := fabric.Join(t.Context(), fabric.Config{
		Cluster: "c", PID: pid, NATS: link.Options(),
	})
	natstest.Check(t, err)
	n = natstest.Must(cluster.New(f, cfg))(t)
	t.Cleanup(func() {
		_ = f.Leave(natstest.Within(t, time.Second))
		_ = n.Close()
	})
	return n, f, link
}

// Callbacks tell of everyone who is here, comes and goes, by itself or not, in order.
func TestCallbacks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n1, _, _ := start(t, s, "n1", cluster.Config{})
		_, _, _ = start(t, s, "n2", cluster.Config{})
		natstest.Check(t, n1.Add("n2"))
		got := make(chan string, 100) // more than there are
		n1.RemoteAdded(func(r cluster.Remote) { got <- "added " + r.String() })
		n1.RemoteRemoved(func(r cluster.Remote) { got <- "removed " + r.String() })
		n1.RemoteChanged(func(rs []cluster.Remote) { got <- fmt.Sprint("changed ", rs) })
		expect := func(want ...string) {
			t.Helper()
			for _, w := range want {
				if g := <-got; g != w {
					t.Fatalf("called %q, want %q", g, w)
				}
			}
		}
		expect("added n2", "changed [n2]")
		_, f3, link := start(t, s, "n3", cluster.Config{})
		expect("added n3", "changed [n2 n3]")
		link.Cut()
		expect("removed n3", "changed [n2]")
		link.Heal()
		expect("added n3", "changed [n2 n3]")
		natstest.Check(t, f3.Leave(t.Context()))
		expect("removed n3", "changed [n2]")
		if rs := n1.Remotes(); !slices.Equal(rs, []cluster.Remote{"n2"}) {
			t.Errorf("Remotes() = %v", rs)
		}
		n1.RemoteAdded(nil)
		n1.RemoteRemoved(nil)
		n1.RemoteChanged(nil)
		_, f4, _ := start(t, s, "n4", cluster.Config{})
		natstest.Check(t, n1.Add("n4"))
		natstest.Check(t, f4.Leave(t.Context()))
		natstest.Eventually(t, "n4 to be gone", func() bool { return len(n1.Remotes()) <= 1 })
		synctest.Wait()
		if len(got) > 0 {
			t.Errorf("%q was called, and nobody asked for it", <-got)
		}
	})
}

// A callback may set callbacks, send, and block: what is known stays current, and one
// that was replaced is not called any more.
func TestCallbackBlocks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n1, _, _ := start(t, s, "n1", cluster.Config{})
		entered, leave := make(chan struct{}), make(chan struct{})
		got := make(chan cluster.Remote, 10) // more than there are
		n1.RemoteAdded(func(cluster.Remote) {
			close(entered) // panics if it is called twice
			<-leave
		})
		start(t, s, "n2", cluster.Config{})
		<-entered
		start(t, s, "n3", cluster.Config{})
		natstest.Check(t, n1.Add("n3"))
		synctest.Wait() // now a call of the first callback is due
		n1.RemoteAdded(func(r cluster.Remote) {
			n1.RemoteRemoved(func(cluster.Remote) {})
			if err := n1.Send(r, []byte("welcome")); err != nil {
				t.Error(err)
			}
			got <- r
		})
		synctest.Wait()
		if len(got) != 0 {
			t.Error("two callbacks run at once")
		}
		close(leave)
		if a, b := <-got, <-got; a != "n2" || b != "n3" {
			t.Errorf("added %s and %s, want n2 and n3", a, b)
		}
	})
}

func TestMessages(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		errs := make(chan error, 10) // more than there are
		n1, _, _ := start(t, s, "n1", cluster.Config{})
		n2, f2, _ := start(t, s, "n2", cluster.Config{Capacity: 1, OnError: func(err error) { errs <- err }})
		natstest.Check(t, errors.Join(n1.Add("n2"), n2.Add("n1")))
		n1.Broadcast([]byte("from node1"))
		n2.Broadcast([]byte("from node2"))
		m1, m2 := <-n1.Inbox, <-n2.Inbox
		if string(m1.Payload) != "from node2" || m1.From != n2.Addr() || string(m2.Payload) != "from node1" || m2.From != n1.Addr() {
			t.Errorf("received %+v and %+v", m1, m2)
		}
		if err := n1.Send("n9", nil); !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("a send to nobody: %v", err)
		}
		const count = 1000 // more than the inbox has room for
		go func() {
			for i := range count {
				if err := n1.Send("n2", fmt.Append(nil, i)); err != nil {
					t.Error(err)
				}
			}
		}()
		for i := range count {
			if m := <-n2.Inbox; string(m.Payload) != fmt.Sprint(i) {
				t.Fatalf("received %s, want %d", m.Payload, i)
			}
			if i == count/2 {
				s.Restart()
			}
		}
		if err := n1.Add("n9"); !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("adding nobody: %v", err)
		}
		_, err := f2.Request(t.Context(), "n2", nil)
		if e, ok := errors.AsType[*fabric.RemoteError](err); !ok || e.Code != cluster.CodeNoRequests || <-errs == nil {
			t.Errorf("a request gets %v", err)
		}
		natstest.Check(t, n1.Close())
		if _, ok := <-n1.Inbox; ok {
			t.Error("the inbox is open after Close")
		}
		if err := n1.Send("n2", nil); err == nil {
			t.Error("a closed node sends")
		}
	})
}

// A node can answer the sender of a message, even if the news that the sender has joined comes later.
func TestAnswerANewcomer(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		start(t, s, "n0", cluster.Config{})
		n1, _, link := start(t, s, "n1", cluster.Config{})
		for i := range 50 { // both ways take equally long
			link.Cut()
			time.Sleep(time.Second) // fake
			remote, _, _ := start(t, s, fabric.PID(fmt.Sprint("remote", i)), cluster.Config{})
			natstest.Check(t, remote.Send("n1", []byte("hello")))
			link.Heal()
			m := <-n1.Inbox
			if err := n1.Send(m.From, m.Payload); err != nil {
				t.Fatalf("the answer to remote %d: %v", i, err)
			}
			if m := <-remote.Inbox; m.From != "n1" {
				t.Errorf("received %+v", m)
			}
		}
	})
}

// In mode Durable, a message waits for a remote that is down or has never joined.
func TestSendToAbsentRemote(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join := func(pid fabric.PID) *cluster.Node {
			f, err := fabric.Join(t.Context(), fabric.Config{
				Cluster: "c", PID: pid, Mailbox: fabric.Mailbox{On: true},
				NATS: s.Link().Options(),
			})
			natstest.Check(t, err)
			n := natstest.Must(cluster.New(f, cluster.Config{Mode: fabric.Durable}))(t)
			t.Cleanup(func() {
				_ = n.Close()
				_ = f.Leave(context.WithoutCancel(t.Context()))
			})
			return n
		}
		n1 := join("n1")
		natstest.Check(t, n1.Send("n2", []byte("hello")))
		if m := <-join("n2").Inbox; m.From != "n1" || string(m.Payload) != "hello" {
			t.Errorf("received %+v", m)
		}
	})
}

// A remote that was added is among the remotes.
func TestAdd(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n1, _, _ := start(t, s, "n1", cluster.Config{})
		if err := n1.Add("n1"); err != nil {
			t.Errorf("adding itself: %v", err)
		}
		for i := range 20 {
			remote := fmt.Sprint("remote", i)
			added := natstest.Go(func() []cluster.Remote {
				if err := n1.Add(remote); err != nil {
					t.Error(err)
				}
				return n1.Remotes()
			})
			start(t, s, fabric.PID(remote), cluster.Config{})
			if all := <-added; !slices.Contains(all, cluster.Remote(remote)) {
				t.Errorf("%s is added, and not among the remotes %v", remote, all)
			}
		}
	})
}

const lease = time.Minute

// openTwo returns two nodes that own those of their fabric.
func openTwo(t *testing.T) (n1, n2 *cluster.Node) {
	t.Helper()
	url := natstest.Start(t).URL()
	for _, n := range []**cluster.Node{&n1, &n2} {
		*n = natstest.Must(cluster.Open(t.Context(), fabric.Config{Cluster: "c", URL: url, Lease: lease}, cluster.Config{}))(t)
		t.Cleanup(func() { (*n).Close() })
	}
	return n1, n2
}

// After Close of a node that owns its fabric's, neither side has the other as a remote.
func TestCloseLeaves(t *testing.T) {
	t.Parallel()
	n1, n2 := openTwo(t)
	natstest.Check(t, n1.Add(n2.Addr().String()))
	removed := make(chan cluster.Remote, 1)
	n2.RemoteRemoved(func(r cluster.Remote) { removed <- r })
	for range 2 { // a program may close its node and defer Close as well
		natstest.Check(t, n1.Close())
	}
	// After a lease, n2 would see a failure.
	if r := natstest.AwaitWithin(t, lease*3/4, "n2 to see n1 leave", removed); r != n1.Addr() {
		t.Errorf("removed %s, want %s", r, n1)
	}
	if all := slices.Concat(n1.Remotes(), n2.Remotes()); len(all) > 0 {
		t.Errorf("there are still the remotes %v", all)
	}
}

// A callback closes the node, as programs of BurntSushi/cluster may.
func TestCloseInsideACallback(t *testing.T) {
	t.Parallel()
	n1, n2 := openTwo(t)
	closed := make(chan error, 1)
	n1.RemoteRemoved(func(cluster.Remote) { closed <- n1.Close() })
	natstest.Check(t, n1.Add(n2.Addr().String()))
	natstest.Check(t, n2.Close())
	natstest.Check(t, natstest.Await(t, "Close in a callback", closed))
	for range n1.Inbox { // it is closed
	}
}

// The callbacks of two nodes close each other's node at the same time.
func TestCloseInsideAnotherNodesCallback(t *testing.T) {
	t.Parallel()
	n1, n2 := openTwo(t)
	var both sync.WaitGroup
	both.Add(2)
	closed := make(chan error, 2)
	for n, other := range map[*cluster.Node]*cluster.Node{n1: n2, n2: n1} {
		n.RemoteAdded(func(cluster.Remote) { both.Done(); both.Wait(); closed <- other.Close() })
	}
	natstest.Check(t, n1.Add(n2.Addr().String()))
	for range 2 {
		natstest.Await(t, "Close in a callback", closed)
	}
}
