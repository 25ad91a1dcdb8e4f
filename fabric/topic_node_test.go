package fabric_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestTopicRefusesModesThatPromiseDelivery(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		node := fabrictest.New(t).Join("a")

		for _, mode := range []fabric.Mode{fabric.Standard, fabric.Acked, fabric.Reliable, fabric.Durable} {
			err := node.SendMsg(t.Context(), &fabric.Message{Topic: "news", Mode: mode})
			_, refused := errors.AsType[*fabric.ConfigError](err)
			if !refused || !strings.Contains(err.Error(), "a broadcast or a JetStream stream") {
				t.Errorf("SendMsg in mode %v = %v, want a ConfigError that advises a broadcast or a stream", mode, err)
			}
		}
		if got := node.Stats().Sent; got != 0 {
			t.Errorf("Stats.Sent = %d, want 0", got)
		}
	})
}

func TestPlainSubjectRefusesModesThatPromiseDelivery(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		node := fabrictest.New(t).Join("a", func(c *fabric.Config) { c.Mode = fabric.Standard })
		send := func(mode fabric.Mode) error {
			return node.SendMsg(t.Context(), &fabric.Message{To: fabric.External, Topic: "orders.created", Mode: mode})
		}

		for _, mode := range []fabric.Mode{fabric.Standard, fabric.Acked, fabric.Reliable, fabric.Durable} {
			err := send(mode)
			_, refused := errors.AsType[*fabric.ConfigError](err)
			if !refused || !strings.Contains(err.Error(), "a request or a JetStream stream") {
				t.Errorf("SendMsg in mode %v = %v, want a ConfigError that advises a request or a stream", mode, err)
			}
		}
		for _, mode := range []fabric.Mode{0, fabric.Fast} {
			if err := send(mode); err != nil {
				t.Errorf("SendMsg in mode %v = %v, want nil", mode, err)
			}
		}
	})
}

func TestTopicAcceptsStandardThatTheMessageHasNotNamed(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f, ctx := fabrictest.New(t), t.Context()
		subscriber := f.Join("subscriber")
		relay := f.Join("relay", func(c *fabric.Config) { c.Mode = fabric.Standard })
		natstest.Must(subscriber.JoinTopic(ctx, "news"))(t)
		time.Sleep(time.Second) // until the views have both
		natstest.Check(t, subscriber.Send(ctx, "relay", []byte("forwarded")))
		m := natstest.Must(relay.Receive(ctx))(t)
		if m.Mode != fabric.Standard {
			t.Fatalf("the relay got the mode %v, want standard", m.Mode)
		}

		m.To, m.Topic, m.ID = fabric.External, "orders.created", 0
		natstest.Check(t, relay.SendMsg(ctx, m))
		m.To, m.Topic = "", "news"
		natstest.Check(t, relay.SendMsg(ctx, m))
		natstest.Check(t, relay.Publish(ctx, "news", []byte("published")))

		for _, want := range []string{"forwarded", "published"} {
			if got := natstest.Must(subscriber.Receive(ctx))(t); string(got.Data) != want {
				t.Errorf("received %q, want %q", got.Data, want)
			}
		}
	})
}

func TestTapNamesTopicReports(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		observer, publisher := f.Join("observer"), f.Join("publisher")
		seen := natstest.Go(func() (lines []string) {
			for tr, err := range observer.Tap(natstest.Within(t, 10*time.Second), "x") {
				if err == nil {
					lines = append(lines, tr.Class+" "+tr.Kind+" from "+string(tr.From)+tr.Invalid)
				}
			}
			return lines
		})
		time.Sleep(time.Second)

		natstest.Check(t, publisher.Publish(t.Context(), "news", nil))
		natstest.Check(t, publisher.Leave(t.Context()))

		want := []string{"x topic report from publisher", "x last topic report from publisher"}
		if got := <-seen; !slices.Equal(got, want) {
			t.Errorf("the tap shows %q, want %q", got, want)
		}
	})
}

func TestMissedErrorNamesTheTopics(t *testing.T) {
	for topics, want := range map[string]string{
		"":              "messages to any topic may",
		"a b":           "messages to a, b may",
		"a b c d e f g": "messages to a, b, c, d, e and 2 more topics may",
	} {
		err := &fabric.MissedError{Topics: strings.Fields(topics)}
		if got := err.Error(); !strings.Contains(got, want) {
			t.Errorf("the text for %q is %q, want it to contain %q", topics, got, want)
		}
	}
}
