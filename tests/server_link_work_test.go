package tests

import (
	"bytes"
	"context"
	"crypto/rand"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A large message takes 3 s on a slow link, in which its reader misses several heartbeats.
const (
	slowLinkRate     = 300_000 // bytes a second
	slowLinkMsgBytes = 900_000
)

// A remoteReceiver handles messages that are stored on the other side of a serverLink.
type remoteReceiver struct {
	link    serverLink
	store   func(data []byte)
	handled chan []byte  // has room for all messages of a test, and for repeats
	retries atomic.Int32 // how often a consumer group has replaced its consumer
}

func (r *remoteReceiver) join(t *testing.T, pid fabric.PID, side int, mailbox fabric.Mailbox) *fabric.Node {
	t.Helper()
	return nodetest.Join(t, "nats://"+r.link.addrs[side], pid, nodetest.WithLease(30*time.Second), func(c *fabric.Config) {
		c.Domain = r.link.domain
		c.Replicas = 1
		c.Mailbox = mailbox
		c.NATS = []nats.Option{nats.IgnoreDiscoveredServers()}
	})
}

func (r *remoteReceiver) startGroup(t *testing.T) {
	js := natstest.JetStream(t, natstest.Dial(t, r.link.addrs[0]))
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	side := r.link.sideOf("ORDERS")
	js = natstest.JetStream(t, natstest.Dial(t, r.link.addrs[side]))
	r.store = func(data []byte) {
		natstest.Must(js.Publish(natstest.Within(t, nodetest.WaitTimeout), "orders.ada", data))(t)
	}

	logger := natstest.OnLog(func(record slog.Record) {
		if strings.HasPrefix(record.Message, "cannot read the stream") {
			r.retries.Add(1)
		}
	})
	node := r.join(t, "receiver", 1-side, fabric.Mailbox{})
	group := natstest.Must(consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "g", Logger: logger}))(t)
	done := natstest.Go(func() error {
		return group.Handle(t.Context(), func(_ context.Context, m *consume.Message) error {
			r.handled <- bytes.Clone(m.Data)
			return nil
		})
	})
	t.Cleanup(func() { <-done })
}

func (r *remoteReceiver) startMailbox(t *testing.T) {
	creator := r.join(t, "creator", 0, fabric.Mailbox{On: true})
	js := natstest.JetStream(t, natstest.Dial(t, r.link.addrs[0]))
	subject := "fab." + creator.Cluster() + "." + creator.Env() + ".d.receiver.sender"
	side := r.link.sideOf(natstest.Must(js.StreamNameBySubject(t.Context(), subject))(t))
	sender := r.join(t, "sender", side, fabric.Mailbox{})
	r.store = func(data []byte) {
		m := &fabric.Message{To: "receiver", Mode: fabric.Durable, Data: data}
		natstest.Check(t, sender.SendMsg(natstest.Within(t, nodetest.WaitTimeout), m))
	}

	node := r.join(t, "receiver", 1-side, fabric.Mailbox{On: true})
	done := natstest.Go(func() error {
		return node.Handle(t.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
			r.handled <- bytes.Clone(m.Data)
			return nil, nil
		})
	})
	t.Cleanup(func() { <-done })
}

// expect waits for the next handled message, which must have this data.
func (r *remoteReceiver) expect(t *testing.T, want []byte) {
	t.Helper()
	if got := natstest.Await(t, "a handled message", r.handled); !bytes.Equal(got, want) {
		t.Fatalf("handled %.10q (%d bytes), want %.10q (%d bytes)", got, len(got), want, len(want))
	}
}

// A message is in flight on a slow link between two servers, or is lost there, and no other message
// follows it. The receiver's own connection stays healthy.
func TestWorkCrossesLinksBetweenServers(t *testing.T) {
	natstest.Slow(t)
	group, mailbox := (*remoteReceiver).startGroup, (*remoteReceiver).startMailbox
	for name, tt := range map[string]struct {
		link     func(*testing.T) serverLink
		receiver func(*remoteReceiver, *testing.T)
		reset    bool
		// slowFor ends the limit after that time. A group on a slow route only has to resume then:
		// see flushServerLinks in package consume.
		slowFor time.Duration
	}{
		"group, slow leaf link":    {link: startLeafLink, receiver: group},
		"group, slow route":        {link: startRouteLink, receiver: group, slowFor: 5 * time.Second},
		"group, slow gateway":      {link: startGatewayLink, receiver: group},
		"group, reset leaf link":   {link: startLeafLink, receiver: group, reset: true},
		"group, reset route":       {link: startRouteLink, receiver: group, reset: true},
		"group, reset gateway":     {link: startGatewayLink, receiver: group, reset: true},
		"mailbox, slow leaf link":  {link: startLeafLink, receiver: mailbox},
		"mailbox, slow route":      {link: startRouteLink, receiver: mailbox},
		"mailbox, slow gateway":    {link: startGatewayLink, receiver: mailbox},
		"mailbox, reset leaf link": {link: startLeafLink, receiver: mailbox, reset: true},
		"mailbox, reset route":     {link: startRouteLink, receiver: mailbox, reset: true},
		"mailbox, reset gateway":   {link: startGatewayLink, receiver: mailbox, reset: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := &remoteReceiver{link: tt.link(t), handled: make(chan []byte, 100)}
			r.link.await(t, nil)
			tt.receiver(r, t)
			r.store([]byte("first"))
			r.expect(t, []byte("first"))

			large := make([]byte, slowLinkMsgBytes)
			rand.Read(large) // a leaf link compresses its data
			r.link.limitRate(slowLinkRate)
			r.retries.Store(0)
			began := time.Now()
			r.store(large)
			if tt.reset {
				time.Sleep(300 * time.Millisecond) // a tenth of the message has crossed
				for _, p := range r.link.proxies {
					p.Reset()
				}
				r.link.limitRate(0)
			}
			if tt.slowFor > 0 {
				time.Sleep(tt.slowFor)
				r.link.limitRate(0)
			}
			r.expect(t, large)
			t.Logf("handled after %v and %d retries", time.Since(began), r.retries.Load())

			r.store([]byte("last"))
			r.expect(t, []byte("last"))
		})
	}
}
