package wire

import (
	"strings"
	"testing"
)

// FuzzSubject: what the parsers accept is what the builders build.
func FuzzSubject(f *testing.F) {
	f.Add("fab.c1.test.u.b.a")
	f.Add("fab.c1.test.r.b._.q012345.1-0123456789")
	f.Add("fab._.012345.b.sT.1")
	f.Add("fab.c1.test.y.hb.a")
	f.Add("fab.c1.test.g.news.a")
	f.Add("fab.c1.test.q.mail.a")
	f.Add("fab.c1.test.q.mail.ext")
	f.Add("fab.c1.test.b.*")
	f.Add("orders.new")
	f.Add("fab.c1.test.u.b.web=1")
	f.Add("fab.c1.test.r.b.a=b.presence")
	f.Add("fab.c1.test.s.b.a.0123456789")
	f.Add("fab.c1.test.s.b.a.b.0123456789")
	f.Add("fab.c1.test.s.b.a=b.0123456789")
	f.Fuzz(func(t *testing.T, s string) {
		b := NewSubjects("c1", "test", "b")
		if from, ok := b.ParsePeer(s); ok && NewSubjects("c1", "test", from).Peer("b") != s {
			t.Errorf("parsePeer(%q) = %q", s, from)
		}
		if from, ok := b.ParseCast(s); ok && NewSubjects("c1", "test", from).Everyone() != s {
			t.Errorf("parseCast(%q) = %q", s, from)
		}
		if name, from, ok := b.ParseTopic(s); ok && NewSubjects("c1", "test", from).Topic(name) != s {
			t.Errorf("parseTopic(%q) = %q, %q", s, name, from)
		}
		if name, from, ok := b.ParseService(s); ok && NewSubjects("c1", "test", from).Service(name) != s {
			t.Errorf("parseService(%q) = %q, %q", s, name, from)
		}
		if from, name, ok := b.ParseChunk(s); ok && NewSubjects("c1", "test", from).Chunk("b", name) != s {
			t.Errorf("parseChunk(%q) = %q, %q", s, from, name)
		}
		switch to, service, ok := b.Target(s); {
		case !ok:
		case to == External:
			if service != s || strings.HasPrefix(s, b.Prefix) {
				t.Errorf("target(%q) = the plain subject %q, want the same, outside the fabric", s, service)
			}
		case to == Nobody && b.Service(service) != s, to == Everyone && !strings.HasSuffix(s, ".b"),
			to != Nobody && to != Everyone && b.Peer(to) != s:
			t.Errorf("target(%q) = %q, %q", s, to, service)
		}
		if from, ok := b.ParseSignal("hb", s); ok && NewSubjects("c1", "test", from).Signal("hb") != s {
			t.Errorf("parseSignal(%q) = %q", s, from)
		}
		if from, rest, ok := b.ParseReply(s); ok && b.Reply("b", from)+rest != s {
			t.Errorf("parseReply(%q) = %q, %q", s, from, rest)
		}
		if to, tg, ok := ParseReturnAddress(s); ok && string(tg.Append([]byte(b.Back(tg.Nonce, to)))) != s {
			t.Errorf("parseBack(%q) = %q, %v", s, to, tg)
		}
		if to, ok := b.peerOf(s); ok && b.Peer(to) != s {
			t.Errorf("peerOf(%q) = %q", s, to)
		}
		if IsInboxAddress(s) && (strings.ContainsAny(s, " \r\n\t*>") || strings.Contains(s, "..") || strings.HasSuffix(s, ".")) {
			t.Errorf("isInboxAddress(%q)", s)
		}
	})
}
