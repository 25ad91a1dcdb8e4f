package fabric_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// forOneAndThreeServers runs test twice. Its argument returns the settings of a node, which lead to
// another server each time.
func forOneAndThreeServers(t *testing.T, test func(*testing.T, func(fabric.PID) fabric.Config)) {
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		test(t, func(pid fabric.PID) fabric.Config {
			return fabric.Config{Cluster: "c", PID: pid, NATS: s.Link().Options()}
		})
	})
	t.Run("three servers", func(t *testing.T) {
		natstest.Medium(t)
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			links := 0
			test(t, func(pid fabric.PID) fabric.Config {
				links++
				return fabric.Config{Cluster: "c", PID: pid, URL: memcluster.URLs, NATS: c.Link(links % 3).Options()}
			})
		})
	})
}

// onOneAndThreeServers runs test twice. Its argument joins a node with a PID and a Mailbox, at
// another server each time.
func onOneAndThreeServers(t *testing.T, test func(*testing.T, func(fabric.Config) *fabric.Node)) {
	forOneAndThreeServers(t, func(t *testing.T, newConfig func(fabric.PID) fabric.Config) {
		test(t, func(wanted fabric.Config) *fabric.Node {
			cfg := newConfig(wanted.PID)
			cfg.Mailbox = wanted.Mailbox
			return joinAt(t, cfg)
		})
	})
}

func TestDurableDuplicateHasTheSameContent(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, join func(fabric.Config) *fabric.Node) {
		a := join(fabric.Config{PID: "a"})
		b := join(fabric.Config{PID: "b", Mailbox: fabric.Mailbox{On: true}})

		for _, tt := range []struct {
			name    string
			m       fabric.Message
			arrives bool
		}{
			{name: "the first", m: fabric.Message{Data: []byte("created")}, arrives: true},
			{name: "a retry", m: fabric.Message{Data: []byte("created")}},
			{name: "a retry in another span", m: fabric.Message{
				Data: []byte("created"), Header: nats.Header{"traceparent": {"1"}, "Tracestate": {"2"}},
			}},
			{name: "other data", m: fabric.Message{Data: []byte("paid")}, arrives: true},
			{name: "another type", m: fabric.Message{Data: []byte("paid"), Type: "Refund"}, arrives: true},
			{name: "a header", m: fabric.Message{Header: nats.Header{"A": {"1"}, "B": {"2"}}}, arrives: true},
			{name: "an equal header", m: fabric.Message{Header: nats.Header{"B": {"2"}, "A": {"1"}}}},
			{name: "another header", m: fabric.Message{Header: nats.Header{"A": {"1"}, "B": {"3"}}}, arrives: true},
		} {
			t.Log(tt.name)
			tt.m.To, tt.m.Mode, tt.m.ID = "b", fabric.Durable, 7
			mustSendMsg(t, t.Context(), a, &tt.m)
			if tt.arrives {
				expectMail(t, b, string(tt.m.Data))
			}
			expectNoMessage(t, b, 100*time.Millisecond)
		}
	})
}
