package mail

import (
	"encoding/json"
	"maps"
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestGoldenDeadLetter checks that releases agree on what a dead letter has in its header beside the user's keys.
func TestGoldenDeadLetter(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/deadletter.txt")
	data, err := json.Marshal(nats.Header{
		headerReason: {"no"}, headerAttempts: {"3"}, headerDeadID: {"a.dn0NcE5T.E-sEcReT0123"},
		headerSubject: {"fab.c1.test.d.b.a"}, headerCut: {"9"}, "K": {"v"},
	})
	natstest.Check(t, err)
	var header nats.Header
	natstest.Check(t, json.Unmarshal(g.JSON("header", data), &header))
	got := ReadDead(wire.NewSubjects("c1", "test", "x"), &jetstream.RawStreamMsg{Subject: "fab.c1.test.dead.a.b", Sequence: 4, Header: header})
	want := Dead{
		From: "a", To: "b", ID: 14, Type: "T", Header: nats.Header{"K": {"v"}},
		Subject: "fab.c1.test.d.b.a", Reason: "no", Attempts: 3, Seq: 4, Cut: 9,
	}
	want.Tag, _ = wire.ParseTag("dn0NcE5T.E-sEcReT0123")
	if !reflect.DeepEqual(got, want) {
		t.Errorf("a dead letter of level 1 is read as %+v, want %+v", got, want)
	}
}

func TestGoldenEscapedHeader(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/mail.txt")
	sent := nats.Header{"app/tenant": {"a&b", "c"}, "K": {"v"}}
	header := maps.Clone(sent)
	escapeUnwritable(header)
	var stored nats.Header
	natstest.Check(t, json.Unmarshal(g.JSON("escaped-header", natstest.Must(json.Marshal(header))(t)), &stored))
	if got := ReadDead(wire.NewSubjects("c1", "test", "x"), &jetstream.RawStreamMsg{Header: stored}).Header; !reflect.DeepEqual(got, sent) {
		t.Errorf("the header is read as %v, want %v", got, sent)
	}
}
