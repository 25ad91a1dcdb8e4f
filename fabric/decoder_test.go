package fabric

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// FuzzReceive: whatever subject, reply subject and header a message has, decoding
// it does not panic; an accepted one is From the subject's last token, and an
// answer to it goes to that process, in our name, or to an inbox address.
func FuzzReceive(f *testing.F) {
	const p = "fab.c1.test."
	f.Add(p+"u.b.a", p+"r.a.b.q012345.1-0123456789", "", "")
	f.Add(p+"u.b.a", back+"b.s.1", "K", "v")
	f.Add(p+"b.a", back+"_.b.7", "Nats-Stream", "S")
	f.Add(back+"b.s.1", "", "Status", "503")
	f.Add(back+"b.m.1-1", "", "Status", "503")
	f.Add(back+"c1.test.b.f.1-0123456789", "", "", "")
	f.Add(p+"u.b.ext", "_INBOX.x.y", "", "")
	f.Add(p+"g.news.a", back+"_.b.7", "", "")
	f.Add(p+"g.news.a", p+"r.a._.q012345.1-0123456789", "", "")
	f.Add(p+"q.mail.a", p+"r.a._.q012345.1-0123456789", "", "")
	f.Add(p+"q.mail.ext", "_INBOX.x.y", "", "")
	f.Add(p+"q.mail.ext", "", "", "")
	f.Add(p+"g.news.ext", "", "", "")
	f.Add(p+"u.b.ext", "$JS.API.STREAM.DELETE.S", "Status", "503")
	f.Add(p+"r.b.a.a012345.1-0123456789", "", "", "")
	f.Add(p+"r.b.a.d012345.1-0123456789", "", "", "")
	f.Add("", "", "", "")
	f.Fuzz(func(t *testing.T, subject, reply, key, value string) {
		tp := newTestTransport()
		d := newTestDecoder(tp)
		m := &nats.Msg{Subject: subject, Reply: reply}
		if key != "" {
			m.Header = nats.Header{key: {value}}
		}
		tp.inbound.onReply(m)
		tp.inbound.onReturn(m)
		first := d.decoded(m)
		again := d.decoded(m) // by what was remembered
		if len(first) != len(again) || len(first) == 1 && first[0].ID != again[0].ID {
			t.Fatalf("decoded %v, then %v", first, again)
		}
		if len(first) == 0 {
			return
		}
		got := &first[0]
		if !strings.HasSuffix(subject, "."+string(got.From)) || wire.MadeByServer(m.Header) {
			t.Errorf("accepted From %q on %q", got.From, subject)
		}
		switch {
		case got.From == External:
			if got.IsRequest() && (got.replyState().replyTo != reply || !strings.HasPrefix(reply, "_INBOX.")) {
				t.Errorf("answer to %q", got.replyState().replyTo)
			}
		case got.replyState() != nil:
			to := "b"
			if !strings.HasPrefix(subject, p+"u.") {
				to = "_"
			}
			if want := p + "r." + string(got.From) + "." + to + "." + string(rune(got.replyState().kind)) + got.replyState().nonce + got.Type + got.replyState().end(); want != reply && !strings.Contains(reply, ".g"+got.replyState().nonce+".") {
				t.Errorf("reply %q is rebuilt as %q", reply, want)
			}
		}
	})
}
