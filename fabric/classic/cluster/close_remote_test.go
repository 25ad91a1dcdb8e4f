package cluster_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// checkRemotes waits for the fabric to settle, and compares the remotes of the nodes.
func checkRemotes(t *testing.T, when, want string, nodes ...*cluster.Node) {
	t.Helper()
	time.Sleep(time.Second)
	var got [][]cluster.Remote
	for _, n := range nodes {
		got = append(got, n.Remotes())
	}
	if fmt.Sprint(got) != want {
		t.Errorf("%s, the remotes are %v, want %s", when, got, want)
	}
}

// received returns the payloads in the Inbox of n.
func received(n *cluster.Node) (all string) {
	time.Sleep(time.Second)
	for len(n.Inbox) > 0 {
		all += string((<-n.Inbox).Payload) + ";"
	}
	return all
}

func TestCloseRemote(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := cluster.Config{OnError: func(err error) { t.Error(err) }}
		a, fabricA, _ := start(t, s, "a", cfg)
		b, _, _ := start(t, s, "b", cfg)
		c, _, _ := start(t, s, "c", cfg)
		natstest.Check(t, a.Add("b"))
		removed := make(chan cluster.Remote, 10) // more than there are
		a.RemoteRemoved(func(r cluster.Remote) { removed <- r })
		b.RemoteRemoved(func(r cluster.Remote) { removed <- r })

		natstest.Check(t, a.Send("b", []byte("before")))
		a.CloseRemote("b")
		a.CloseRemote("b")
		checkRemotes(t, "after CloseRemote", "[[c] [c] [a b]]", a, b, c)
		if members := len(fabricA.View().Members); members != 3 || len(removed) != 2 {
			t.Errorf("the fabric has %d members after %d calls of RemoteRemoved, want 3 and 2", members, len(removed))
		}
		for from, to := range map[*cluster.Node]*cluster.Node{a: b, b: a} {
			if err := from.Send(to.Addr(), []byte("direct")); !errors.Is(err, fabric.ErrNoPeer) {
				t.Errorf("Send from %s to %s = %v, want ErrNoPeer", from, to, err)
			}
			from.Broadcast([]byte("all"))
		}
		if got, want := fmt.Sprint([]string{received(a), received(b), received(c)}), "[ before; all;all;]"; got != want {
			t.Errorf("received %s, want %s", got, want)
		}

		natstest.Check(t, b.Add("a"))
		natstest.Check(t, b.Send("a", []byte("again")))
		checkRemotes(t, "after Add", "[[b c] [a c]]", a, b)
		if got := received(a); got != "again;" {
			t.Errorf("after Add, received %q, want again;", got)
		}
	})
}

// A closed remote stays closed while it is the same process, because that process remembers the closing too.
func TestCloseRemoteLastsUntilARestart(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := start(t, s, "a", cluster.Config{})
		b, _, link := start(t, s, "b", cluster.Config{})
		b.CloseRemote("a")
		link.Cut()
		time.Sleep(3 * fabric.DefaultLease)
		link.Heal()
		time.Sleep(3 * fabric.DefaultLease)
		checkRemotes(t, "after a lost lease", "[[] []]", a, b)
		link.Sever()
		next, _, _ := start(t, s, "b", cluster.Config{})
		checkRemotes(t, "after a restart", "[[b] [a]]", a, next)
	})
}
