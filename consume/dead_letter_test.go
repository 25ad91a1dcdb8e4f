package consume

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A message becomes a dead letter whatever its subject and headers are, and its key continues.
func TestDeadLetterOfUnusualMessage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		dead := b.stream("DEAD", "dead.of.the.shop.>")
		long := "orders.bob." + strings.Repeat("k", 4040)
		nc := b.s.Connect(nats.InProcessServer(b.s.Link().Tap(func(data []byte) { // nats.go refuses to write this name
			copy(data, bytes.ReplaceAll(data, []byte("app-tenant"), []byte("app/tenant")))
		})))
		natstest.PublishMsg(t, nc, &nats.Msg{Subject: "orders.ada.new", Data: []byte("bad"), Header: nats.Header{
			"app-tenant": {"7"}, "Kept": {"yes"}, "Fabric-Too-Large": {"1"},
		}})
		natstest.Publish(t, nc, long, []byte("bad"))
		natstest.Flush(t, nc)
		b.send("ada", "bob")
		b.join("a", Config{Attempts: 1, DeadLetter: "DEAD"}, func(ctx context.Context, m *Message) error {
			if string(m.Data) == "bad" {
				return errors.New("no")
			}
			return b.record(ctx, m)
		})
		b.await(2)
		h := natstest.Must(dead.GetLastMsgForSubject(t.Context(), "dead.of.the.shop.orders.ada.new"))(t).Header
		if h.Get("Kept") != "yes" || h.Get("Fabric-Dropped-Headers") != "app/tenant" || h.Get("Fabric-Too-Large") != "" {
			t.Errorf("the dead letter has the headers %v", h)
		}
		h = natstest.Must(dead.GetLastMsgForSubject(t.Context(), "dead.of.the.shop.g"))(t).Header
		if got := h.Get("Fabric-Subject"); got != long {
			t.Errorf("Fabric-Subject has %d bytes, want %d", len(got), len(long))
		}
	})
}

// The log names the missing permission for a dead letter, and does not repeat a huge error of a handler.
func TestDeadLetterNotPermitted(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stream("DEAD", "dead.>")
		b.send("ada")
		b.s.Stop()
		b.s.Tune(func(o *server.Options) {
			o.NoAuthUser = "worker"
			o.Users = []*server.User{{Username: "worker", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{"dead.>"}}}}}
		})
		b.s.Start()
		var named atomic.Bool
		log := natstest.OnLog(func(r slog.Record) {
			for attr := range r.Attrs {
				text := attr.Value.String()
				if len(text) > 10_000 {
					t.Errorf("%q is logged with %d bytes", r.Message, len(text))
				}
				if strings.Contains(text, "may not publish to dead.orders.ada.new") {
					named.Store(true)
				}
			}
		})
		c := natstest.Must(Join(t.Context(), b.node("a"), Config{Stream: "ORDERS", Group: "g", Attempts: 2, DeadLetter: "DEAD", Logger: log}))(t)
		c.Handle(natstest.Within(t, 8*time.Second), func(context.Context, *Message) error { return errors.New(strings.Repeat("no", 1<<20)) })
		if !named.Load() {
			t.Error("the log does not name the refused subject")
		}
	})
}

func TestDeadLetterStreamMustKeepItsMessages(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		a := d.process("a")
		for policy, want := range map[jetstream.RetentionPolicy]error{jetstream.InterestPolicy: ErrConfig, jetstream.WorkQueuePolicy: nil} {
			name := policy.String()
			natstest.CreateStream(t, d.js, jetstream.StreamConfig{Name: name, Subjects: []string{name + ".>"}, Retention: policy, Replicas: d.replicas})

			if _, err := a.joinGroup(t, Config{DeadLetter: name}); !errors.Is(err, want) {
				t.Errorf("Join with dead letters under the policy %v = %v, want %v", policy, err, want)
			}
		}
	})
}
