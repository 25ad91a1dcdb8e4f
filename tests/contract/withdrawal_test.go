package contract

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A takeFunc waits until node has something that only one node can have, and returns the call that
// gives it up.
type takeFunc func(t *testing.T, node *fabric.Node) (leave func(context.Context) error)

func takePartition(t *testing.T, node *fabric.Node) func(context.Context) error {
	assigned := make(chan bool, 1)
	g := natstest.Must(balance.Join(natstest.Within(t, 20*time.Second), node, balance.Config{
		Group: "work", Partitions: 1, Mode: balance.StrictIndex,
		OnAssign: func(context.Context, []int) { offer(assigned, true) },
		OnRevoke: func(context.Context, []int) { time.Sleep(time.Second) },
	}))(t)
	natstest.AwaitWithin(t, 20*time.Second, "the partition", assigned)
	return g.Leave
}

func takeStreamKey(t *testing.T, node *fabric.Node) func(context.Context) error {
	js := natstest.Must(node.JetStream(t.Context()))(t)
	defer js.Conn().Close()
	natstest.Must(js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "WORK", Subjects: []string{"work.>"}}))(t)
	natstest.Must(js.Publish(t.Context(), "work.0.ada", nil))(t)

	cfg := consume.Config{Stream: "WORK", Group: "work", KeyToken: 3, PartitionToken: 2, Partitions: 1}
	c := natstest.Must(consume.Join(natstest.Within(t, 20*time.Second), node, cfg))(t)
	handled := make(chan bool, 1)
	returned := natstest.Go(func() error {
		return c.Handle(t.Context(), func(context.Context, *consume.Message) error { offer(handled, true); return nil })
	})
	t.Cleanup(func() { <-returned })
	natstest.AwaitWithin(t, 20*time.Second, "the message", handled)
	return c.Leave
}

// TestWithdrawalOutlivesItsContext checks that whatever a living node gives up becomes free, even if
// the call fails. The lease outlasts the outage, so its expiry cannot help.
func TestWithdrawalOutlivesItsContext(t *testing.T) {
	natstest.Gate(t)
	for name, take := range map[string]takeFunc{
		"Group.Leave":    takePartition,
		"Consumer.Leave": takeStreamKey,
		"Term.Resign": func(t *testing.T, node *fabric.Node) func(context.Context) error {
			return natstest.Must(workElection(node).Campaign(natstest.Within(t, 20*time.Second)))(t).Resign
		},
		"Lock.Release": func(t *testing.T, node *fabric.Node) func(context.Context) error {
			return natstest.Must(workLocker(node).Acquire(natstest.Within(t, 20*time.Second), "work"))(t).Release
		},
	} {
		for _, situation := range []string{"ended context", "outage", "taken again"} {
			natstest.RunBubble(t, name+"/"+situation, func(t *testing.T, s *natstest.Server) {
				join := func(pid fabric.PID, link *natstest.Link) *fabric.Node {
					n := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: pid, Lease: time.Minute, NATS: link.Options()}))(t)
					t.Cleanup(func() { n.Leave(t.Context()) })
					return n
				}
				link := s.Link()
				successor, a := join("b", s.Link()), join("a", link)
				leave := take(t, a)

				switch situation {
				case "outage":
					link.Sever()
					leave(natstest.Within(t, 2*time.Second))
					time.Sleep(15 * time.Second)
					link.Heal()
				case "taken again":
					successor = a
					fallthrough
				default:
					leave(natstest.Within(t, 0))
				}
				natstest.Check(t, take(t, successor)(t.Context()))
				natstest.Check(t, leave(t.Context()))
			})
		}
	}
}
