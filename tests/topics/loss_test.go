package topics

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// No client's connection breaks, and the subscriber has never heard of the publisher.
func TestRouteLosesTheOnlyMessage(t *testing.T) {
	natstest.Medium(t)
	for _, row := range []struct {
		name           string
		outage, notice time.Duration
	}{
		{"for a moment", 10 * time.Millisecond, noticeTime},
		{"for half a minute", 30 * time.Second, noticeTime},
		{"until the publisher rests", 130 * time.Second, 17 * time.Second},
	} {
		t.Run(row.name, func(t *testing.T) {
			memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
				publisher, behind, beside := joinCluster(t, c, 0, "publisher"), joinCluster(t, c, 1, "behind"), joinCluster(t, c, 2, "beside")
				behind.subscribe("settings")
				beside.subscribe("settings")

				// Each member keeps its lease only if the bucket's leader is on neither end of the
				// broken route. The first Join creates the bucket, so the leaders move after it.
				c.MoveLeaders(2)

				c.BreakOneWay(0, 1)
				publisher.publish("settings")
				time.Sleep(row.outage)
				c.ResetRoutes()
				c.Heal()
				time.Sleep(row.notice)

				behind.expectNoRejoin()
				behind.expectMissed(anyTopics)
				beside.expectMissed()
			})
		})
	}
}

func TestPublishersConnectionLosesAMessage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		publisher, subscriber := joinServer(t, s, "publisher"), joinServer(t, s, "subscriber")
		subscriber.subscribe("prices", "orders")
		publisher.publish("orders")
		time.Sleep(100 * time.Millisecond)

		// The connection breaks between two reports, so the next report can name the topic.
		publisher.link.Cut()
		publisher.publish("prices")
		time.Sleep(10 * time.Millisecond)
		publisher.link.Sever()
		time.Sleep(2 * time.Second)
		publisher.link.Heal()
		time.Sleep(noticeTime)

		subscriber.expectMissed([]string{"prices"})
		if got := subscriber.Stats().Missed; got != 1 {
			t.Errorf("Stats.Missed = %d, want 1", got)
		}
		if got := subscriber.countWarnings("missed messages"); got != 1 {
			t.Errorf("got %d warnings, want 1", got)
		}
	})
}

func TestMessageExpiresInTheOfflineBuffer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		publisher, subscriber := joinServer(t, s, "publisher"), joinServer(t, s, "subscriber")
		subscriber.subscribe("prices")

		publisher.link.Sever()
		time.Sleep(100 * time.Millisecond)
		natstest.Check(t, publisher.SendMsg(t.Context(), &fabric.Message{Topic: "prices", TTL: 100 * time.Millisecond}))
		time.Sleep(2 * time.Second)
		publisher.link.Heal()
		time.Sleep(noticeTime)

		subscriber.expectMissed([]string{"prices"})
	})
}

// The publisher's first message has arrived, and its second is lost before any timer has run.
func TestPublisherCrashesInItsFirstSecond(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		subscriber, publisher := joinServer(t, s, "subscriber"), joinServer(t, s, "publisher")
		subscriber.subscribe("prices")
		publisher.publish("prices")
		time.Sleep(10 * time.Millisecond)

		publisher.link.Cut()
		publisher.publish("prices")
		publisher.link.Sever()
		time.Sleep(silenceTime)

		subscriber.expectMissed(anyTopics)
	})
}

// The event needs no report, so it also covers the publishers that send none.
func TestReconnectCausesMissed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		subscriber, without := joinServer(t, s, "subscriber"), joinServer(t, s, "without-topics")
		subscriber.subscribe("prices")

		for _, m := range []*member{subscriber, without} {
			m.link.Sever()
			m.link.Heal()
		}
		time.Sleep(noticeTime)

		subscriber.expectMissed(anyTopics)
		without.expectMissed()
	})
}

func TestFullInboxCausesMissed(t *testing.T) {
	for _, row := range []struct {
		name   string
		policy fabric.Policy
		lost   string
	}{
		{"Block", fabric.Block, "last"},
		{"Reject", fabric.Reject, "last"},
		{"DropNewest", fabric.DropNewest, "last"},
		{"DropOldest", fabric.DropOldest, "first"},
	} {
		t.Run(row.name, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				publisher := joinServer(t, s, "publisher")
				subscriber := joinServer(t, s, "subscriber", func(c *fabric.Config) {
					c.Inbox = fabric.Inbox{Messages: 2, OnFull: row.policy}
				})
				subscriber.subscribe("first", "second", "last")

				for _, topic := range []string{"first", "second", "last"} {
					publisher.publish(topic)
				}
				time.Sleep(noticeTime)

				subscriber.expectMissed([]string{row.lost})
			})
		})
	}
}

func TestFullQueueCausesMissed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		publisher := joinServer(t, s, "publisher")
		subscriber := joinServer(t, s, "subscriber", func(c *fabric.Config) { c.Inbox.Messages = 2 })
		subscriber.background(func(ctx context.Context) {
			subscriber.HandleTopic(ctx, "prices", 1, func(context.Context, *fabric.Message) ([]byte, error) {
				time.Sleep(100 * time.Millisecond)
				return nil, nil
			})
		})
		time.Sleep(time.Second)

		for range 20 {
			publisher.publish("prices")
		}
		time.Sleep(noticeTime)

		subscriber.expectMissed([]string{"prices"})
	})
}

// The goodbye has the last run, which reveals the loss at once.
func TestPublisherLeavesAfterALoss(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		subscriber, publisher := joinServer(t, s, "subscriber"), joinServer(t, s, "publisher")
		subscriber.subscribe("prices")
		publisher.publish("prices")
		time.Sleep(10 * time.Millisecond)

		publisher.link.Cut()
		publisher.publish("prices")
		time.Sleep(10 * time.Millisecond)
		publisher.link.Sever()
		publisher.link.Heal()
		time.Sleep(500 * time.Millisecond)
		nodetest.Leave(t, publisher.Node)
		time.Sleep(2 * silenceTime)

		subscriber.expectMissed([]string{"prices"})
	})
}
