package random

import (
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

// A content is the type and the header with which a message must arrive.
type content struct {
	messageType string
	header      nats.Header
}

// newMessage returns a message that often has a type, and often a header.
func (a *actor) newMessage(to fabric.PID, mode fabric.Mode, data []byte) *fabric.Message {
	m := &fabric.Message{To: to, Mode: mode, Data: data, Type: pick(a.dice, "", "", "T", "ShopOrder2")}
	if a.chance(50) {
		return m
	}

	m.Header = nats.Header{}
	for range a.below(3) {
		key := pick(a.dice, "Tenant", "tenant", "X-Request-Id", "traceparent")
		m.Header[key] = pick(a.dice, nil, []string{}, []string{""}, []string{"1"}, []string{"a b", "c: ü"})
	}
	return m
}

// withoutEmptyKeys returns a copy of h without the keys that have no values. A NATS header has one
// line for each value, so to a program such a key is the same as none.
func withoutEmptyKeys(h nats.Header) nats.Header {
	h = maps.Clone(h)
	maps.DeleteFunc(h, func(_ string, values []string) bool { return len(values) == 0 })
	return h
}

// sendMessage calls Node.SendMsg, and records what the receiver and the ledger must know of m.
func (a *actor) sendMessage(ctx context.Context, m *fabric.Message) error {
	a.run.contents.Store(string(m.Data), content{messageType: m.Type, header: withoutEmptyKeys(m.Header)})

	if m.Mode != fabric.Durable {
		return a.node.SendMsg(ctx, m)
	}
	recordOutcome := a.run.mail.recordSend(a, m)
	err := a.node.SendMsg(ctx, m)
	recordOutcome(err)
	return err
}

// checkContent fails if a message of sendMessage has changed on its way.
func (a *actor) checkContent(m *fabric.Message) {
	value, ok := a.run.contents.Load(string(m.Data))
	if !ok {
		return
	}
	want := value.(content)
	if m.Type != want.messageType || !maps.EqualFunc(withoutEmptyKeys(m.Header), want.header, slices.Equal) {
		failf("wrong message: %s gets %.60s with the type %q and the header %q, want %q and %q",
			a.label, m.Data, m.Type, m.Header, want.messageType, want.header)
	}
}
