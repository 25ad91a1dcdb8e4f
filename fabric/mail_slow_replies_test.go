package fabric_test

import (
	"cmp"
	"context"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// The sender's own server replies to pings at once, while its writes wait on the route to the
// stream's leader. Retries would only lengthen that queue.
func TestMailCrossesAFullRouteOnce(t *testing.T) {
	natstest.Long(t)
	const each, size, rate = 3, 20_000, 500_000
	for _, tt := range []struct {
		name     string
		callers  int
		deadline time.Duration // 0 for the default
	}{
		{name: "a queue of 1.6 s within the default timeout", callers: 40},
		{name: "a queue of 3.2 s within a long deadline", callers: 80, deadline: time.Minute},
	} {
		t.Run(tt.name, func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				a := joinOverLink(t, c.Link(0), fabric.Config{PID: "a", Lease: 15 * time.Second})
				mustSendMail(t, a, "b", "creates the stream")
				c.MoveLeaders(1)
				c.RouteRate(rate)
				ctx := t.Context()
				if tt.deadline > 0 {
					ctx = within(t, tt.deadline)
				}

				var wg sync.WaitGroup
				for range tt.callers {
					wg.Go(func() {
						for range each {
							if err := sendMail(ctx, a, "b", string(make([]byte, size))); err != nil {
								t.Error(err)
							}
						}
					})
				}
				wg.Wait()
				time.Sleep(5 * time.Second) // until the route has carried any retries

				got := float64(c.BusiestRoute()) / float64(tt.callers*each*size)
				if got > 1.1 {
					t.Errorf("a route carried %.2f times the messages' bytes, want at most 1.1", got)
				}
			})
		})
	}
}

// checkSendTime sends a durable message to b, which must be stored within limit.
func checkSendTime(ctx context.Context, t *testing.T, n *fabric.Node, data string, limit time.Duration) {
	t.Helper()
	began := time.Now()
	if err := sendMail(ctx, n, "b", data); err != nil {
		t.Errorf("send of %d bytes: %v", len(data), err)
	} else if took := time.Since(began); took > limit {
		t.Errorf("a send of %d bytes took %v, want at most %v", len(data), took, limit)
	}
}

// A slow upload is no slow reply. Each one takes half of its deadline here, so a lost one must be
// retried at once.
func TestMailUploadIsRetriedSoonAfterAReconnect(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinWithDefaultPings(t, s)
		mustSendMail(t, a, "b", "creates the stream")
		link.Rate(250_000)
		upload := string(make([]byte, 900_000))
		mustSendMail(t, a, "b", upload)

		time.AfterFunc(100*time.Millisecond, link.Kill)
		checkSendTime(within(t, 7*time.Second), t, a, upload, 6*time.Second)
	})
}

// joinWithDefaultPings joins a node whose connection outlasts a stall of some seconds.
func joinWithDefaultPings(t *testing.T, s *natstest.Server) (*fabric.Node, *natstest.Link) {
	t.Helper()
	link := s.Link()
	a := join(t, s, "a", func(c *fabric.Config) {
		c.Lease = 30 * time.Second
		c.NATS = []nats.Option{nats.InProcessServer(link)}
	})
	return a, link
}

// A stall of the connection is no slow reply either. A handler's next message is lost with its
// server, and must be retried before Drain gives up.
func TestMailIsRetriedWithinADrainAfterAStall(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		link := c.Link(0)
		a := joinOverLink(t, link, fabric.Config{PID: "a", Lease: 15 * time.Second})
		mustSendMail(t, a, "b", "creates the stream")
		c.MoveLeaders(1)

		link.Cut()
		time.AfterFunc(4*time.Second, link.Heal)
		mustSendMail(t, a, "b", "stalls")

		sending := make(chan struct{})
		sent := make(chan error, 1)
		go a.Handle(t.Context(), 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			link.Cut() // keeps the message in transit
			close(sending)
			sent <- sendMail(ctx, a, "b", "is lost once")
			return nil, nil
		})
		mustSend(t, t.Context(), a, "a", []byte("starts the handler"))
		<-sending
		time.Sleep(time.Millisecond)
		link.Kill()
		link.Heal()
		c.Stop(0)

		if err := a.Drain(within(t, 8*time.Second)); err != nil {
			t.Errorf("Drain = %v, want nil", err)
		}
		if err := <-sent; err != nil {
			t.Errorf("the handler's send = %v, want nil", err)
		}
	})
}

// After one slow reply, the stream drops writes for a while, as when it has no leader.
func TestMailIsRetriedInTimeAfterASlowReply(t *testing.T) {
	natstest.Medium(t)
	const subject = "fab.c.production.d.b.a"
	const ms = time.Millisecond
	for _, tt := range []struct {
		name     string
		idle     time.Duration // between the slow reply and the outage
		outage   time.Duration
		deadline time.Duration
		limit    time.Duration // for the send, if less than the deadline
	}{
		{name: "just time for the third attempt", outage: 2500 * ms, deadline: 3200 * ms},
		{name: "time for a slightly later retry", outage: 2500 * ms, deadline: 3900 * ms},
		{name: "a retry near half of the deadline", outage: 2500 * ms, deadline: 4900 * ms},
		{name: "a long deadline", outage: 2500 * ms, deadline: time.Minute, limit: 3000 * ms},
		{name: "an old reply", idle: 3000 * ms, outage: 500 * ms, deadline: time.Minute, limit: 1100 * ms},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			mustSendMail(t, a, "b", "creates the stream")
			stop := s.Intercept(subject, func([]byte) []byte {
				time.Sleep(950 * ms)
				return []byte(`{"stream":"fab_c_production_mail","seq":1}`)
			})
			mustSendMail(t, a, "b", "gets a slow reply")
			stop()
			time.Sleep(tt.idle)

			time.AfterFunc(tt.outage, s.Intercept(subject, func([]byte) []byte { return nil }))
			checkSendTime(within(t, tt.deadline), t, a, "is dropped", cmp.Or(tt.limit, tt.deadline))
		})
	}
}
