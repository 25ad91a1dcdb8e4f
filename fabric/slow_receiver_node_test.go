package fabric_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// keepSendingReliable sends messages of the given size to "b", until the test ends.
func keepSendingReliable(t *testing.T, from *fabric.Node, size int) {
	data := make([]byte, size)
	var err error
	for err == nil {
		err = from.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: fabric.Reliable, Data: data})
	}
}

// receiveWithPauses receives count messages, and returns how many came from each sender.
func receiveWithPauses(t *testing.T, n *fabric.Node, count int) map[fabric.PID]int {
	t.Helper()
	from := map[fabric.PID]int{}
	for range count {
		time.Sleep(130 * time.Millisecond)
		from[natstest.Must(n.Receive(within(t, time.Second)))(t).From]++
	}
	return from
}

// A large message that waits for the receiver's memory is sent about twice. The limit that
// achieves this does not block small messages.
func TestSlowReceiverCausesFewRetransmissions(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const size, count = 300_000, 20
		nc := s.Connect()
		a, link, b := joinTwo(t, s, func(c *fabric.Config) {
			c.Conn, c.NATS = nc, nil
			c.Inbox.Bytes = 4 << 20
		})
		link.Delay(time.Millisecond)
		go keepSendingReliable(t, a, size)
		receiveWithPauses(t, b, count) // more than the first window

		before := nc.Stats().InBytes
		receiveWithPauses(t, b, count)
		if got := float64(nc.Stats().InBytes-before) / (count * size); got > 3 {
			t.Errorf("each byte was sent %.1f times, want about 2", got)
		}

		time.Sleep(time.Second)
		small := &fabric.Message{To: "b", Mode: fabric.Reliable, Data: []byte("small")}
		if err := a.SendMsg(within(t, time.Second), small); err != nil {
			t.Errorf("a small message while large ones wait: %v", err)
		}
	})
}

func TestSendersToASlowReceiverTakeTurns(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", func(c *fabric.Config) { c.Inbox.Bytes = 1 << 20 })
		senders := []fabric.PID{"near", "middle", "far"}
		for i, pid := range senders {
			n, link := joinLink(t, s, string(pid))
			link.Delay(time.Duration(i+1) * time.Millisecond)
			go keepSendingReliable(t, n, 300_000)
		}
		receiveWithPauses(t, b, 5) // more than the inbox held before anybody waited

		got := receiveWithPauses(t, b, 30)
		for _, pid := range senders {
			if got[pid] < 7 {
				t.Errorf("%d of 30 messages came from %s, want about 10", got[pid], pid)
			}
		}
	})
}

// A passive node has no claim, so only its silence can show that it is gone. On a slow network, it
// is silent for as long as one part takes.
func TestLargeReplyToASlowPassiveNode(t *testing.T) {
	natstest.Medium(t)
	for _, tc := range []struct {
		name      string
		fault     func(*natstest.Link)
		delivered bool
		maxWait   time.Duration // of Reply
	}{
		{name: "2 Mbit a second", fault: limitRate(250_000), delivered: true, maxWait: 5 * time.Second},
		{name: "frozen", fault: (*natstest.Link).Cut, maxWait: fabric.DefaultRequestTimeout - time.Second},
		{name: "crashed", fault: (*natstest.Link).Sever, maxWait: time.Second},
	} {
		natstest.RunBubble(t, tc.name, func(t *testing.T, s *natstest.Server) {
			b := join(t, s, "b")
			link := s.Link()
			a := join(t, s, "a", passive, func(c *fabric.Config) {
				c.NATS = []nats.Option{nats.InProcessServer(link)} // the tests' quick pings would reconnect
			})
			ctx := within(t, 15*time.Second)
			result := natstest.Go(func() error {
				_, err := a.Request(ctx, "b", nil)
				return err
			})
			m := natstest.Must(b.Receive(ctx))(t)

			tc.fault(link)
			began := time.Now()
			err := m.Reply(ctx, make([]byte, 1e6))
			if took := time.Since(began); took > tc.maxWait {
				t.Errorf("Reply returned %v after %v, want it to return within %v", err, took, tc.maxWait)
			}
			if err := <-result; (err == nil) != tc.delivered {
				t.Errorf("Request returned %v, want a reply: %t", err, tc.delivered)
			}
		})
	}
}
