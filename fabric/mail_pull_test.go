package fabric_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// joinOverLink joins a node to three servers in fake time.
func joinOverLink(t *testing.T, link *memcluster.Link, cfg fabric.Config) *fabric.Node {
	t.Helper()
	cfg.URL = memcluster.URLs
	cfg.NATS = append(link.Options(), cfg.NATS...)
	if cfg.Control != nil {
		cfg.Control = append(link.Options(), cfg.Control...)
	}
	return joinAt(t, cfg)
}

// A replicated mailbox gets the status that ends a pull before that pull's records. If it took the
// status for their arrival, it would request the whole backlog, and renewals would wait behind it.
func TestReplicatedMailboxKeepsItsLeaseOnASlowLink(t *testing.T) {
	natstest.Long(t)
	const count, size, rate = 60, 100_000, 600_000
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		a := joinOverLink(t, c.Link(0), fabric.Config{PID: "a"})
		for range count {
			mustSendMail(t, a, "b", string(make([]byte, size)))
		}

		link := c.Link(1)
		link.Rate(rate)
		b := joinOverLink(t, link, fabric.Config{PID: "b", Mailbox: fabric.Mailbox{On: true}})
		before, _ := inside.Host(b).Session.State()
		began := time.Now()
		for i := range count {
			m := receiveMail(t, b)
			if got := m.Attempt(); got != 1 {
				t.Errorf("message %d has attempt %d, want 1", i, got)
			}
			done(t, m, nil)
		}

		if took, limit := time.Since(began), count*size*time.Second/rate+time.Second; took > limit {
			t.Errorf("the backlog took %v, want at most %v", took, limit)
		}
		if left := before.Hold.TimeLeft(); left <= 0 {
			t.Errorf("the first lease has %v left, want it to hold", left)
		}
	})
}

// joinWithOverlappingPulls joins the process of cfg, with a mailbox that server 2 leads, and has it
// receive that many messages. Its first pull is for three, and its second follows after two. So two
// pulls wait after two messages, and only the second one after three.
func joinWithOverlappingPulls(t *testing.T, c *memcluster.Cluster, cfg fabric.Config, messages int) *fabric.Node {
	t.Helper()
	cfg.Lease = 15 * time.Second
	cfg.Mailbox = fabric.Mailbox{On: true, InFlight: 3}

	// A first process creates the mailbox, so that moving its leader disturbs no pull.
	leave(t, joinOverLink(t, c.Link(1), cfg))
	c.MoveLeaders(2)
	time.Sleep(10 * time.Second) // until the pull of that process has expired

	n := joinOverLink(t, c.Link(1), cfg)
	for range messages {
		mustSendMail(t, n, cfg.PID, "before")
		expectMail(t, n, "before")
	}
	time.Sleep(100 * time.Millisecond) // until the replicas know the pulls and the acknowledgements
	return n
}

// checkMailboxIsPulling checks that a message gets through without waiting for missed heartbeats.
func checkMailboxIsPulling(t *testing.T, n *fabric.Node) {
	t.Helper()
	mustSendMail(t, n, n.PID(), "after")
	stored := time.Now()
	expectMail(t, n, "after")
	if took, limit := time.Since(stored), time.Second; took > limit {
		t.Errorf("a stored message arrived after %v, want at most %v", took, limit)
	}
}

// The end of one pull must not make the replicas forget the next, which a new leader has to report
// as lost. No message is in flight here: those that a handover loses wait for AckWait.
func TestMailboxPullsAgainAfterAHandover(t *testing.T) {
	natstest.Long(t)
	for _, tt := range []struct {
		name     string
		handOver func(*memcluster.Cluster)
	}{
		{name: "the leaders step down", handOver: (*memcluster.Cluster).StepDownStreams},
		{name: "their server stops", handOver: func(c *memcluster.Cluster) { c.Stop(2) }},
		{name: "it enters lame duck mode", handOver: func(c *memcluster.Cluster) { c.LameDuck(2) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				b := joinWithOverlappingPulls(t, c, fabric.Config{PID: "b"}, 3)

				tt.handOver(c)
				time.Sleep(200 * time.Millisecond)

				checkMailboxIsPulling(t, b)
			})
		})
	}
}

// A new leader reports each waiting pull as lost. If each report caused a pull, those would add up.
func TestMailboxReplacesItsLostPullsWithOne(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		b := joinWithOverlappingPulls(t, c, fabric.Config{PID: "b"}, 2)
		var pulls atomic.Int64
		const subject = "$JS.API.CONSUMER.MSG.NEXT.fab_c_production_mail.mb-b"
		natstest.Subscribe(t, c.Connect(1), subject, func(*nats.Msg) { pulls.Add(1) })

		for handover := range 3 {
			c.StepDownStreams()
			time.Sleep(time.Second)
			if got := pulls.Swap(0); got != 1 {
				t.Errorf("handover %d caused %d pulls, want 1", handover, got)
			}
		}

		checkMailboxIsPulling(t, b)
	})
}
