package cluster_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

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
