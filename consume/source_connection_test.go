package consume

import (
	"bytes"
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// nodeWith joins a node that has a mailbox and the given options.
func (b *fixture) nodeWith(options ...nats.Option) *fabric.Node {
	cfg := fabric.Config{Cluster: "c", PID: "custom", NATS: options, Mailbox: fabric.Mailbox{On: true}}
	node := natstest.Must(fabric.Join(natstest.Within(b.t, time.Minute), cfg))(b.t)
	b.t.Cleanup(func() { node.Leave(natstest.Within(b.t, time.Minute)) })
	return node
}

func TestStreamConnectionsCallNoHandlers(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		var calls atomic.Int32
		count := func(*nats.Conn) { calls.Add(1) }
		node := b.nodeWith(nats.InProcessServer(b.s.Link()), nats.ConnectHandler(count), nats.ClosedHandler(count),
			nats.DisconnectErrHandler(func(nc *nats.Conn, _ error) { count(nc) }))

		member := natstest.Must(Join(t.Context(), node, Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(t)
		natstest.Must(ReadLag(t.Context(), node, Config{Group: "g"}))(t)
		natstest.Check(t, member.Leave(t.Context()))
		time.Sleep(time.Second)
		if got := calls.Load(); got != 1 {
			t.Errorf("the handlers were called %d times, want once, for the node's connection", got)
		}
	})
}

func TestAdminCallsRetryAfterReconnect(t *testing.T) {
	natstest.Medium(t)
	for name, call := range map[string]func(context.Context, *fabric.Node) error{
		"lag": func(ctx context.Context, node *fabric.Node) error {
			_, err := ReadLag(ctx, node, Config{Group: "g"})
			return err
		},
		"reset": func(ctx context.Context, node *fabric.Node) error {
			_, err := ResetGroup(ctx, node, Config{Group: "g", Start: Start{New: true}})
			return err
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			b.join("a", Config{}, nil).stop()
			b.publish(3, 3)

			link := s.Link()
			healed := make(chan struct{})
			freeze := sync.OnceFunc(func() {
				link.Cut()
				time.AfterFunc(4*time.Second, func() {
					link.Heal()
					close(healed)
				})
			})
			node := b.nodeWith(nats.InProcessServer(link.Tap(func(sent []byte) {
				if bytes.Contains(sent, []byte("MSG.NEXT.ORDERS")) {
					freeze()
				}
			})))

			natstest.Check(t, call(natstest.Within(t, time.Minute), node))
			natstest.Await(t, "the end of the outage", healed)
		})
	}
}

// pendingRequests returns how many reply channels nats.go keeps for nc.
func pendingRequests(nc *nats.Conn) int {
	synctest.Wait()
	return reflect.ValueOf(nc).Elem().FieldByName("respMap").Len()
}

func TestOutageLeaksNoRequests(t *testing.T) {
	natstest.Medium(t)
	for _, form := range []string{"atomic", "one by one"} {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			cfg, bill := b.billing(form)
			member := b.join("a", cfg, func(ctx context.Context, m *Message) error {
				time.Sleep(2 * time.Second) // so that the outputs are sent during the outage
				return bill(ctx, m)
			})
			withMailbox := b.nodeWith(nats.InProcessServer(s.Link()))
			b.publish(3, 3)
			time.Sleep(time.Second)

			s.Stop()
			time.Sleep(time.Second)
			member.node.SendMsg(natstest.Within(t, time.Minute), &fabric.Message{To: "custom", Mode: fabric.Durable})
			time.Sleep(time.Minute)
			for name, nc := range map[string]*nats.Conn{
				"sender":  inside.Host(member.node).Control,
				"stream":  member.js.Conn(),
				"mailbox": inside.Host(withMailbox).Control,
			} {
				// A request can pass the check just before the connection breaks.
				if got := pendingRequests(nc); got > 2 {
					t.Errorf("the %s connection keeps %d requests, want at most 2", name, got)
				}
			}
			s.Start()
			time.Sleep(20 * time.Second)
		})
	}
}
