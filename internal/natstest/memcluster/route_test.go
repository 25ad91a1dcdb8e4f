package memcluster

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	testRate     = 100_000
	testPayload  = 100_000 // a second at testRate
	testOverhead = 10_000  // allows for the protocol and the servers' own traffic
)

// timeTransfer sends testPayload from each of the senders at once, and returns when all arrived.
func timeTransfer(t *testing.T, sub *nats.Subscription, senders ...*nats.Conn) time.Duration {
	t.Helper()
	began := time.Now()
	for _, sender := range senders {
		natstest.Check(t, sender.Publish(sub.Subject, make([]byte, testPayload)))
	}
	for range senders {
		natstest.Must(sub.NextMsg(time.Minute))(t)
	}
	return time.Since(began).Round(250 * time.Millisecond)
}

func TestRouteRate(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		sender := c.Connect(0)
		sub := natstest.Must(c.Connect(1).SubscribeSync("x"))(t)
		time.Sleep(time.Second)

		c.RouteRate(testRate)
		took := timeTransfer(t, sub, sender)

		if took != time.Second {
			t.Errorf("the transfer took %v, want 1s", took)
		}
		if got := c.BusiestRoute(); got < testPayload || got > testPayload+testOverhead {
			t.Errorf("BusiestRoute() = %d, want a little over %d", got, testPayload)
		}
	})
}

func TestLinksShareALine(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		up, down := natstest.NewLine(testRate), natstest.NewLine(testRate)
		var senders []*nats.Conn
		for range 2 {
			link := c.Link(0)
			link.UseLines(up, down)
			sender := natstest.Must(nats.Connect(URLs, link.Options()...))(t)
			defer sender.Close()
			senders = append(senders, sender)
		}
		sub := natstest.Must(c.Connect(0).SubscribeSync("x"))(t)
		time.Sleep(time.Second)

		took := timeTransfer(t, sub, senders...)

		if took != 2*time.Second {
			t.Errorf("two transfers took %v, want 2s", took)
		}
		if got := up.Carried(); got < 2*testPayload || got > 2*testPayload+testOverhead {
			t.Errorf("Carried() = %d, want a little over %d", got, 2*testPayload)
		}
	})
}
