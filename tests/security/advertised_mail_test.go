package security

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// joinReceiverAtSeed joins a, with a mailbox, at seed. Its advertised address leads to peer.
func joinReceiverAtSeed(t *testing.T, seed, peer nats.InProcessConnProvider) (*fabric.Node, *memoryNetwork) {
	network := new(memoryNetwork)
	network.up(seedAddr, seed, advertisesOther)
	network.up(otherAddr, peer, nil)
	cfg := network.config(seedAddr)
	cfg.PID, cfg.Mailbox.On, cfg.Logger = "a", true, natstest.Logger(t, "a")
	return join(t, cfg), network
}

func joinDurableSender(t *testing.T, nc *nats.Conn) *fabric.Node {
	return join(t, fabric.Config{Cluster: "t", PID: "b", Conn: nc, Mode: fabric.Durable})
}

// checkFirstDelivery sends a message to a, which must get it soon, and in the first attempt.
func checkFirstDelivery(t *testing.T, sender, a *fabric.Node) {
	t.Helper()
	natstest.Check(t, sender.Send(natstest.Within(t, time.Minute), "a", []byte("order")))
	m, err := a.Receive(natstest.Within(t, 10*time.Second))
	if err != nil {
		t.Fatalf("Receive = %v, want the message", err)
	}
	if m.Attempt() != 1 {
		t.Errorf("the message has arrived in attempt %d, want 1", m.Attempt())
	}
	natstest.Check(t, m.Done(t.Context(), nil))
}

// The node has no pull request when it reconnects, because its mailbox has no leader.
func TestMailboxResumesAtALearnedAddress(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, network := joinReceiverAtSeed(t, s.Provider(), s.Provider())
		sender := joinDurableSender(t, s.Connect())

		elect := s.Leaderless(mailStream, mailSubjects)
		time.Sleep(40 * time.Second)
		network.down(seedAddr)
		time.Sleep(15 * time.Second)
		elect()

		checkFirstDelivery(t, sender, a)
	})
}

// A pull request outlasts a reconnect, and can be served while the node checks its new server.
func TestMailThatArrivesDuringTheServerCheckIsKept(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, network := joinReceiverAtSeed(t, s.Provider(), s.Provider())
		sender := joinDurableSender(t, s.Connect())
		time.Sleep(time.Second)

		elect := s.Leaderless(mailStream, mailSubjects)
		network.down(seedAddr)
		time.Sleep(time.Second)
		elect()

		checkFirstDelivery(t, sender, a)
	})
}
