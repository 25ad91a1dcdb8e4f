package wire

import (
	"reflect"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/window"
)

// TestGoldenWire checks that releases agree on the rows of the table in docs/internals/wire-format.md as releases of level 1 write
// them, each as the subject and the reply subject: process a sends to b, or answers it.
func TestGoldenWire(t *testing.T) {
	const nonce, secret, link = "n0NcE5", "sEcReT0123", "lInK456789"
	g := natstest.OpenGolden(t, "level1/wire.txt")
	a, b := NewSubjects("c1", "test", "a"), NewSubjects("c1", "test", "b")
	back, nobodys := a.Back(nonce, "b"), a.Back(nonce, Nobody)
	asks, asksAll := a.Reply("a", "b"), a.Reply("a", Nobody)

	for _, row := range []struct {
		name, subject, at string
		to                string
		tag               Tag
	}{
		{"send", a.Peer("b"), back, "b", Tag{Kind: KindSend, Type: "Greeting1", ID: 61}},
		{"request", a.Peer("b"), asks, "b", Tag{Kind: KindRequest, Type: "Greeting1", ID: 62, Secret: secret}},
		{"acked", a.Peer("b"), asks, "b", Tag{Kind: KindAccept, Type: "T", ID: 1 << 40, Secret: secret}},
		{"acked-handled", a.Peer("b"), asks, "b", Tag{Kind: KindHandle, ID: 3, Secret: secret}},
		{"broadcast", a.Everyone(), nobodys, Nobody, Tag{Kind: KindBroadcast, Type: "T", ID: 4}},
		{"to-a-topic", a.Topic("news"), nobodys, Nobody, Tag{Kind: KindBroadcast, Type: "T", ID: 4}},
		{"query-of-all", a.Everyone(), asksAll, Nobody, Tag{Kind: KindRequest, Type: "T", ID: 5, Secret: secret}},
		{"query-of-a-topic", a.Topic("news"), asksAll, Nobody, Tag{Kind: KindRequest, ID: 5, Secret: secret}},
		{"anycast", a.Service("mail"), asksAll, Nobody, Tag{Kind: KindRequest, Type: "T", ID: 6, Secret: secret}},
		{"signal", a.Signal("open"), nobodys, Nobody, Tag{Kind: KindSignal, ID: 7}},
		{"several-sends", a.Peer("b"), back, "b", Tag{Kind: KindMulti, ID: 8, Steps: "1:10_3"}},
		{"several-broadcasts", a.Everyone(), nobodys, Nobody, Tag{Kind: KindMulti, ID: 8, Steps: "1"}},
		{"several-asks", a.Peer("b"), asks, "b", Tag{Kind: KindFrame, ID: 9, Secret: secret}},
		{"linked", a.Peer("b"), asks, "b", Tag{Kind: KindLinked, Type: "T", ID: 10, Secret: link, Seq: 100}},
		{"linked-frame", a.Peer("b"), asks, "b", Tag{Kind: KindLink, ID: 11, Secret: link}},
		{"part", a.Peer("b"), asks, "b", Tag{Kind: KindPart, ID: 12, Secret: link, Seq: 1 << 32}},
		{"probe", a.Peer("b"), asks, "b", Tag{Kind: KindProbe, ID: 13, Secret: link, Seq: 2}},
		{"durable", a.Mail("b"), asks, "b", Tag{Kind: KindMail, ID: 14, Secret: secret}},
	} {
		want := row.tag
		want.Nonce = nonce
		reply := string(want.Append([]byte(row.at)))
		_, old, _ := strings.Cut(string(g.Bytes(row.name, []byte(row.subject+" "+reply))), " ")
		if got, ok := b.TagOf(old, "a", row.to); !ok || got != want {
			t.Errorf("%s: %s is read as %+v, %v, want %+v", row.name, old, got, ok, want)
		}
	}

	for _, row := range []struct {
		name string
		tag  Tag
		data string
	}{
		{"answer", Tag{Kind: KindReply, Type: "T", ID: 2, Secret: secret}, ""},
		{"acknowledged", Tag{Kind: KindAck, ID: 2, Secret: secret}, ""},
		{"handler-error", Tag{Kind: KindError, Type: "NotFound", ID: 2, Secret: secret}, ""},
		{"inbox-full", Tag{Kind: KindFull, ID: 2, Secret: secret}, ""},
		{"never-room", Tag{Kind: KindFull, Type: CodeTooLarge, ID: 2, Secret: secret}, ""},
		{"several-answers", Tag{Kind: KindFrame, ID: 2, Secret: secret}, ""},
		{"full-no-call", Tag{Kind: KindNack, ID: 2}, " \x03\x80\x01"},
		{"state-of-link", Tag{Kind: KindState, ID: 1, Secret: link}, " " + string(AppendState(nil, linkState))},
		{"no-such-link", Tag{Kind: KindNoLink, ID: 1, Secret: link}, ""},
		{"stored", Tag{Kind: KindMail, ID: 2, Secret: secret}, ""},
	} {
		want := row.tag
		want.Nonce = nonce
		subject := string(want.Append([]byte(a.Reply("b", "a"))))
		old, _, _ := strings.Cut(string(g.Bytes(row.name, []byte(subject+row.data))), " ")
		from, rest, ok := b.ParseReply(old)
		if got, fits := ParseTag(rest); !ok || !fits || from != "a" || got != want {
			t.Errorf("%s: %s is read as %+v of %q, want %+v", row.name, old, got, from, want)
		}
	}
	g.Bytes("answers-in-parts", []byte(a.Reply("b", "a")+"parts"))

	flush := Tag{Kind: KindFlush, ID: 2, Secret: secret}
	g.Bytes("flush-marker", flush.Append([]byte(a.Mark(nonce))))

	id := Tag{Kind: KindMail, Nonce: nonce, Type: "T", ID: 14, Secret: secret}
	g.Bytes("message-id", append([]byte(HeaderID+": a."), id.Append(nil)...))
}

var linkState = window.State{Acked: 300, Grant: window.Grant{Seq: 4396, Bytes: 4 << 20}, MaxOutOfOrder: 301, Probe: 2, Paused: true, Resumed: true}

// TestGoldenPayloads checks that releases agree on what stands in payloads that are not a user's.
func TestGoldenPayloads(t *testing.T) {
	const secret = "sEcReT0123"
	g := natstest.OpenGolden(t, "level1/frame.txt")
	for _, row := range []struct {
		name string
		item Item
	}{
		{"send", Item{Kind: KindSend, Type: "Greeting1", ID: 300, Data: []byte("hello")}},
		{"broadcast", Item{Kind: KindBroadcast, ID: 1, Data: []byte("hello")}},
		{"request", Item{Kind: KindRequest, Type: "T", ID: 2, Secret: secret, Data: []byte("?")}},
		{"acked", Item{Kind: KindAccept, ID: 2, Secret: secret, Data: []byte("!")}},
		{"acked-handled", Item{Kind: KindHandle, ID: 2, Secret: secret, Data: []byte("!")}},
		{"header", Item{Kind: KindSend, ID: 3, Header: nats.Header{"K": {"v", "w"}}, Data: []byte{}}},
		{"first-part", Item{Kind: KindSend, Type: "T", ID: 4, More: true, Total: 1 << 20, HasCRC: true, CRC: 0x01020304, Data: []byte("abc")}},
		{"next-part", Item{Kind: KindPart, More: true, HasCRC: true, CRC: 0x05060708, Data: []byte("def")}},
		{"last-part", Item{Kind: KindPart, HasCRC: true, CRC: 0x090a0b0c, Data: []byte("ghi")}},
		{"answer", Item{Kind: KindReply, Type: "T", ID: 5, Secret: secret, Data: []byte("yes")}},
		{"acknowledged", Item{Kind: KindAck, ID: 5, Secret: secret, Data: []byte{}}},
		{"handler-error", Item{Kind: KindError, Type: "NotFound", ID: 5, Secret: secret, Data: []byte("no")}},
		{"inbox-full", Item{Kind: KindFull, ID: 5, Secret: secret, Data: []byte{}}},
	} {
		r := NewFrameReader(g.Bytes(row.name, AppendItem(nil, &row.item)))
		var got Item
		if !r.Next(&got) || r.Left() != 0 || !reflect.DeepEqual(got, row.item) {
			t.Errorf("%s is read as %+v, want %+v", row.name, got, row.item)
		}
	}

	var ids IDList
	for _, id := range []uint64{7, 8, 9, 19, 29, 100} {
		ids.Add(id)
	}
	var read []uint64
	steps := g.Bytes("steps", ids.AppendSteps(nil))
	if !EachID(7, string(steps), func(id uint64) { read = append(read, id) }) || !reflect.DeepEqual(read, []uint64{7, 8, 9, 19, 29, 100}) {
		t.Errorf("steps %s are read as %v", steps, read)
	}
	if got, ok := ParseState(g.Bytes("state-of-link", AppendState(nil, linkState))); !ok || got != linkState {
		t.Errorf("the state of a link is read as %+v, want %+v", got, linkState)
	}
}

// TestGoldenSubjects checks that releases agree on the other subjects: those that a publishes to, as b reads them, and
// those that a or a stream subscribes to.
func TestGoldenSubjects(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/subject.txt")
	a, b := NewSubjects("c1", "test", "a"), NewSubjects("c1", "test", "b")
	for _, row := range []struct {
		name, subject string
		read          func(subject string) (from string, ok bool) // nil: it is to subscribe to
	}{
		{"peer", a.Peer("b"), b.ParsePeer},
		{"cast", a.Everyone(), b.ParseCast},
		{"topic", a.Topic("news"), func(s string) (string, bool) { name, from, ok := b.ParseTopic(s); return from, ok && name == "news" }},
		{"service", a.Service("mail"), func(s string) (string, bool) { name, from, ok := b.ParseService(s); return from, ok && name == "mail" }},
		{"signal", a.Signal("open"), func(s string) (string, bool) { return b.ParseSignal("open", s) }},
		{"chunk", a.Chunk("b", "lInK456789"), func(s string) (string, bool) {
			from, link, ok := b.ParseChunk(s)
			return from, ok && link == "lInK456789"
		}},
		{"mail", a.Mail("b"), func(s string) (string, bool) { to, from, ok := b.ParseMail(s); return from, ok && to == "b" }},
		{"dead", a.Dead("b"), func(s string) (string, bool) { from, to, ok := b.ParseDead(s); return to, ok && from == "b" }},
		{"dead-of-nobody", a.Dead(Nobody), func(s string) (string, bool) { from, to, ok := b.ParseDead(s); return to, ok && from == Nobody }},
		{"peer-all", a.PeerAll(), nil},
		{"cast-all", a.CastAll(), nil},
		{"topic-all", a.TopicAll("news"), nil},
		{"service-all", a.ServiceAll("mail"), nil},
		{"service-group", a.QueueGroup(), nil},
		{"signal-all", a.SignalAll("open"), nil},
		{"chunk-all", a.ChunkAll(), nil},
		{"reply-all", a.ReplyAll(), nil},
		{"back-all", a.BackAll("n0NcE5"), nil},
		{"mail-to", a.MailTo("b"), nil},
		{"mail-all", a.MailAll(), nil},
		{"dead-all", a.DeadAll(), nil},
		{"inbox", a.Inbox(), nil},
		{"feed", a.Feed(), nil},
	} {
		old := string(g.Bytes(row.name, []byte(row.subject)))
		if row.read == nil {
			continue
		}
		if from, ok := row.read(old); !ok || from != "a" {
			t.Errorf("%s: %s is read as from %q, %v", row.name, old, from, ok)
		}
	}
}

// TestGoldenWireOfLevel2 checks that releases agree on what level 2 adds: for how many milliseconds a sender waits, and that a
// message was not understood.
func TestGoldenWireOfLevel2(t *testing.T) {
	const nonce, secret = "n0NcE5", "sEcReT0123"
	g := natstest.OpenGolden(t, "level2/wire.txt")
	a, b := NewSubjects("c1", "test", "a"), NewSubjects("c1", "test", "b")
	for name, want := range map[string]Tag{
		"request":       {Kind: KindRequest, Nonce: nonce, Type: "T", ID: 62, Secret: secret, Wait: 5000},
		"acked-handled": {Kind: KindHandle, Nonce: nonce, ID: 3, Secret: secret, Wait: 1},
	} {
		old := string(g.Bytes(name, want.Append([]byte(a.Reply("a", "b")))))
		if got, ok := b.TagOf(old, "a", "b"); !ok || got != want {
			t.Errorf("%s: %s is read as %+v, %v, want %+v", name, old, got, ok, want)
		}
	}
	want := Item{Kind: KindRequest, ID: 2, Secret: secret, Wait: 300, Data: []byte("?")}
	r, got := NewFrameReader(g.Bytes("request-in-a-frame", AppendItem(nil, &want))), Item{}
	if !r.Next(&got) || !reflect.DeepEqual(got, want) || r.Left() != 0 {
		t.Errorf("a request in a frame is read as %+v, want %+v", got, want)
	}
	g.Bytes("not-understood", Tag{Kind: KindNack, Nonce: nonce, Type: CodeUnknown, ID: 2}.Append([]byte(a.Reply("b", "a"))))
	g.Bytes("request-not-understood", Tag{Kind: KindError, Nonce: nonce, Type: CodeUnknown, ID: 2, Secret: secret}.Append([]byte(a.Reply("b", "a"))))
	ask, vitals := Tag{Kind: KindVitals, Nonce: nonce, ID: 7, Secret: secret}, Vitals{
		Waiting: 1, Limit: 65536, Bytes: 300, LimitBytes: 1 << 26, Sent: 5, Received: 6, Rejected: 7, Dropped: 8, Expired: 9, Undeliverable: 10,
		Links: 11, Lease: 5000, Left: 3100, Version: "v0.2.0",
	}
	if got, ok := b.TagOf(string(g.Bytes("how-are-you", ask.Append([]byte(a.Reply("a", Nobody))))), "a", Nobody); !ok || got != ask {
		t.Errorf("how are you is read as %+v, %v, want %+v", got, ok, ask)
	}
	if got, ok := ParseVitals(append(g.Bytes("vitals", vitals.Append(nil)), 0, 128, 1)); !ok || got != vitals {
		t.Errorf("vitals are read as %+v, %v, want %+v", got, ok, vitals)
	}
	vitals.MailBlocked, vitals.MailFetched = true, 256
	if got, ok := ParseVitals(vitals.Append(nil)); !ok || got != vitals {
		t.Errorf("vitals with a blocked mailbox are read as %+v, %v, want %+v", got, ok, vitals)
	}
	host := NewSubjects("c_1", "test", "web-1.example.com")
	g.Bytes("name-with-dots", []byte(host.Peer("db.example.com")+" "+host.ReplyAll()+" "+host.Signal("elect-db.example.com")))
	g.Bytes("later-levels", []byte(a.Later()+" "+a.LaterAll("a")+" "+a.LaterAll(Nobody)))
}
