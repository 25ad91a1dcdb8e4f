package fabric

import (
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// What confirms and repairs Standard messages is neither invalid nor anybody's message.
func TestTapNamesRepairs(t *testing.T) {
	s := wire.NewSubjects("c1", "test", "a")
	nonce := wire.Random(wire.NonceLen)
	for _, row := range []struct {
		kind      wire.Kind
		typ, want string
	}{
		{wire.KindProbe, wire.TypePoll, "broadcast poll"},
		{wire.KindProbe, wire.TypeCopy, "broadcast copy"},
		{wire.KindProbe, wire.StandardProbeType(nonce), "link probe"},
		{wire.KindState, wire.TypePosition, "broadcast position"},
		{wire.KindState, wire.TypeWelcome, "broadcast welcome"},
		{wire.KindState, wire.TypeReceipt, "broadcast receipt"},
		{wire.KindState, wire.TypeGoodbye, "broadcast goodbye"},
	} {
		tag := wire.Tag{Kind: row.kind, Type: row.typ, ID: wire.RepairID, Nonce: nonce, Secret: wire.RepairSecret, Seq: 1}
		m := &nats.Msg{Subject: s.Peer("b"), Reply: string(tag.Append([]byte(s.Reply("a", "b"))))}
		if row.kind == wire.KindState {
			m = &nats.Msg{Subject: m.Reply}
		}

		if got := decodeTraffic(s, m)[0]; got.Kind != row.want || got.Type != "" || got.Invalid != "" {
			t.Errorf("a tap shows %s as %+v, want the kind %q without a type", row.typ, got, row.want)
		}
	}
}
