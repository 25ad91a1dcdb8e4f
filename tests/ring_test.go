package tests

import (
	"encoding/binary"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// encode and decode carry a sequence number.
func encode(i int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(i)) }

func decode(m *fabric.Message) int {
	if len(m.Data) != 8 {
		return -1
	}
	return int(binary.BigEndian.Uint64(m.Data))
}

// checkStats returns an error if n took in more than it received, or dropped
// anything.
func checkStats(n *fabric.Node, received int) error {
	if s := n.Stats(); s.Received != uint64(received) || s.Rejected != 0 || s.Invalid != 0 || s.Undeliverable != 0 {
		return fmt.Errorf("%s: %+v, want %d received and nothing else", n.PID(), s, received)
	}
	return nil
}

// forEachNode runs f for all nodes concurrently, and fails the test if a call returns an error.
func forEachNode(t testing.TB, nodes []*fabric.Node, f func(int, *fabric.Node) error) {
	t.Helper()
	natstest.Check(t, nodetest.RunConcurrently(len(nodes), func(i int) error { return f(i, nodes[i]) }))
}

// TestRing forms a ring of a thousand nodes, each with its own connection. They forward a thousand messages
// to their neighbor until the first node has them back.
func TestRing(t *testing.T) {
	natstest.Campaign(t)
	const size, count = 1000, 1000
	s := natstest.Start(t)
	before := residentMemory()
	began := time.Now()
	// If the machine stalls for seconds, the thousand nodes of this process must not conclude that the
	// server is dead and lose the messages in flight.
	nodes := nodetest.JoinMany(t, s.URL(), size, nodetest.WithLease(30*time.Second))
	joined := time.Now()
	forEachNode(t, nodes, func(_ int, n *fabric.Node) error {
		_, err := nodetest.WaitForView(natstest.Within(t, nodetest.WaitTimeout), n, nodetest.HasMembers(size))
		return err
	})
	converged := time.Since(joined)
	epoch := uint64(0)
	for _, n := range nodes {
		epoch = max(epoch, n.View().Epoch)
	}
	t.Logf("%d nodes joined in %v, the last has the whole view %v later; %d views; %d MiB",
		size, joined.Sub(began), converged, epoch, (int64(residentMemory())-int64(before))>>20)
	forEachNode(t, nodes, func(_ int, n *fabric.Node) error { // there may have been a later one with the same members
		_, err := nodetest.WaitForView(natstest.Within(t, nodetest.WaitTimeout), n, func(v fabric.View) bool { return v.Epoch >= epoch && len(v.Members) == size })
		return err
	})
	// While members come there is a view a second, the roster's ceiling, and one more
	// whenever other programs keep the processors from them for a settle window.
	joining := joined.Sub(began)
	if most := 3 + 2*uint64(joining/time.Second); epoch > most || converged > 5*time.Second+joining {
		t.Errorf("a thousand joins made %d views, want %d at most; the last of them known to all after %v", epoch, most, converged)
	}
	ctx := natstest.Within(t, 2*nodetest.WaitTimeout)
	began = time.Now()
	forEachNode(t, nodes, func(i int, n *fabric.Node) error {
		to := nodetest.NumberedPID((i + 1) % size)
		if i == 0 {
			for k := range count {
				if err := n.Send(ctx, to, encode(k)); err != nil {
					return err
				}
			}
		}
		for k := range count {
			m, err := n.Receive(ctx)
			if err != nil {
				return fmt.Errorf("%s has %d messages: %w", n.PID(), k, err)
			}
			if got := decode(m); got != k || m.From != nodetest.NumberedPID((i+size-1)%size) {
				return fmt.Errorf("%s received %d from %s, want %d", n.PID(), got, m.From, k)
			}
			if i == 0 {
				continue
			}
			if err := n.Send(ctx, to, m.Data); err != nil {
				return err
			}
		}
		return checkStats(n, count)
	})
	took := time.Since(began)
	t.Logf("%d hops in %v, %.0f/s; %d MiB", size*count, took, size*count/took.Seconds(), (int64(residentMemory())-int64(before))>>20)
}

// residentMemory returns the memory that the Go runtime has obtained from the system and not released.
func residentMemory() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Sys - m.HeapReleased
}
