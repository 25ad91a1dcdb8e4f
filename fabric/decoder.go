package fabric

import (
	"runtime"
	"strings"
	"time"
	"unsafe"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/intake"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A decoder turns what arrives in the classes u, b, g and q into messages, and delivers them
// in batches. It remembers their origins, so that it parses and checks their subjects and the
// beginnings of their reply subjects only once.
type decoder struct {
	in *inbound
	// deliver empties a batch. It may wait for room in the inbox, but no longer than maxRelief. It
	// reports whether the decoder should let a waiting receiver run before it goes on.
	deliver func(*batch) (yield bool)
	batch
	last    *origin
	origins map[string]*origin // by subject
}

// room delivers the batch if it is full, so that there is room for a message. The caller must hold
// no lock, because room may wait for a receiver.
func (d *decoder) room() {
	if d.full() && d.deliver(&d.batch) {
		runtime.Gosched()
	}
}

// flush delivers the decoded messages.
func (d *decoder) flush() {
	if d.n > 0 {
		d.deliver(&d.batch)
	}
}

// An origin is what the messages on one subject have in common.
type origin struct {
	subject  string
	class    string
	from, to PID
	topic    string
	own      bool // messages to many that this node itself published
	// plain is how the reply subjects of messages whose sender awaits nothing begin, up to the
	// ID. It is empty until the first such message was parsed.
	plain  string
	typ    string  // the Message.Type that plain contains
	source *source // of messages whose reply subject begins with plain
	framed *source // of the last frame, or the last message on a link
	held   *source // of messages whose link is told when the program takes one
}

// at returns the receiver that the reply subjects of s name.
func (s *origin) at() PID {
	if s.class == wire.ClassPeer {
		return s.to
	}
	return wire.Nobody
}

// sourceOf returns the source for messages of the courier with a nonce. It returns last if that has
// the same nonce.
func sourceOf(nonce string, last *source) *source {
	if last != nil && last.nonce == nonce {
		return last
	}
	return &source{nonce: nonce}
}

// maxOrigins bounds how many origins a decoder remembers. At that number, it forgets all of them and starts
// anew.
const maxOrigins = 16_384

// decode takes in m, or drops it.
func (d *decoder) decode(m *nats.Msg) {
	s := d.last
	if s == nil || s.subject != m.Subject {
		if s = d.originOf(m); s == nil {
			d.in.drop(m)
			return
		}
		d.last = s
	}
	if m.Header != nil {
		if wire.MadeByServer(m.Header) {
			d.in.drop(m)
			return
		}
		m.Header = wire.UserHeader(m.Header)
	}
	id, plain := strings.CutPrefix(m.Reply, s.plain)
	if !plain || s.plain == "" {
		d.tagged(m, s)
		return
	}
	d.room()
	msg, ok := d.add(), false
	msg.From, msg.To, msg.Topic, msg.Header, msg.Data = s.from, s.to, s.topic, m.Header, m.Data
	msg.Type, msg.Mode, msg.source = s.typ, Fast, s.source
	if msg.ID, ok = wire.ParseID(id); !ok {
		d.in.drop(m)
	}
	if !ok || s.own {
		d.undo()
	}
}

// tagged takes in m, whose reply subject does not begin with s.plain.
func (d *decoder) tagged(m *nats.Msg, s *origin) {
	var t wire.Tag
	if s.from != External {
		var ok bool
		if t, ok = d.in.subj.TagOf(m.Reply, string(s.from), string(s.at())); !ok || !t.Kind.FitsClass(s.class) {
			d.in.refuse(m, s)
			return
		}
	}
	switch t.Kind {
	case wire.KindMulti, wire.KindFrame:
		d.unpack(m, s, t)
		return
	case wire.KindLinked, wire.KindLink, wire.KindPart, wire.KindProbe:
		d.linked(m, s, t)
		return
	case wire.KindVitals: // it is answered even if the inbox is full
		asks := t // a copy, so that t itself is not allocated on the heap
		d.in.notices.add(notice{m: Message{From: s.from}, asks: &asks})
		return
	}
	d.room()
	msg := d.add()
	msg.From, msg.To, msg.Topic, msg.Header, msg.Data = s.from, s.to, s.topic, m.Header, m.Data
	msg.ID, msg.Type, msg.Mode = t.ID, t.Type, modeOf(t.Kind)
	switch {
	case s.from == External:
		if wire.IsInboxAddress(m.Reply) {
			msg.ask("", &asked{replier: d.in.replier, kind: wire.KindRequest, inbox: m.Reply})
		}
	case t.Kind.AwaitsReply():
		msg.ask(t.Nonce, &asked{replier: d.in.replier, kind: t.Kind, id: t.ID, secret: t.Secret, expiry: expiryOf(t.Wait)})
	default:
		s.source = sourceOf(t.Nonce, s.source)
		msg.source = s.source
		s.plain, s.typ = m.Reply[:strings.LastIndexByte(m.Reply, '.')+1], t.Type
	}
	if s.own { // our own broadcast, or our own message to a topic that we have joined
		d.undo()
	}
}

// unpack takes in the messages in m, which is a frame.
func (d *decoder) unpack(m *nats.Msg, s *origin, t wire.Tag) {
	if s.own {
		return
	}
	s.framed = sourceOf(t.Nonce, s.framed)
	var asks []asked
	r := wire.NewFrameReader(m.Data)
	for it := (wire.Item{}); r.Next(&it); {
		if !t.Kind.MayContain(&it, s.class) {
			r.Bad = true
			break
		}
		d.room()
		msg := d.add()
		msg.fill(&it)
		msg.From, msg.To, msg.Mode, msg.source = s.from, s.to, modeOf(it.Kind), s.framed
		if s.topic != "" {
			msg.Topic = s.topic
		}
		if it.Kind.AwaitsReply() {
			if len(asks) == 0 {
				asks = make([]asked, min(asksLen, 1+r.Left()/(wire.SecretLen+5)))
			}
			a := &asks[0]
			asks = asks[1:]
			a.replier, a.kind, a.id, a.secret, a.expiry = d.in.replier, it.Kind, it.ID, it.Secret, expiryOf(it.Wait)
			msg.ask(t.Nonce, a)
		}
	}
	if r.Bad {
		d.in.drop(m)
	}
}

// asksLen is how many asked values of a frame share an allocation. All of them stay in memory while one
// is in use. The garbage collector scans an allocation of at most 512 bytes faster.
const asksLen = int(512 / unsafe.Sizeof(asked{}))

// fill copies what a frame says about a message to m, which must be zero. Like wire.FrameReader, it does
// not write a pointer that stays nil.
func (m *Message) fill(it *wire.Item) {
	m.ID, m.Data = it.ID, it.Data
	if it.Type != "" {
		m.Type = it.Type
	}
	if it.Header != nil {
		m.Header = it.Header
	}
}

// originOf returns the origin that the subject of m names. It returns nil if the subject has no
// place in the fabric, or if the sender is External and the inbox is MembersOnly.
func (d *decoder) originOf(m *nats.Msg) *origin {
	if s := d.origins[m.Subject]; s != nil {
		return s
	}
	s := d.parse(m.Subject)
	if s == nil {
		return nil
	}
	if s.from == External && d.in.cfg.inbox.MembersOnly {
		return nil
	}
	if d.origins == nil || len(d.origins) >= maxOrigins {
		d.origins = make(map[string]*origin)
	}
	d.origins[m.Subject] = s
	return s
}

// parse returns what the messages on a subject have in common, or nil if the subject has no
// place in the fabric.
func (d *decoder) parse(subject string) *origin {
	in := d.in
	if from, ok := in.subj.ParsePeer(subject); ok {
		return &origin{subject: subject, class: wire.ClassPeer, from: PID(from), to: in.cfg.pid}
	}
	if _, from, ok := in.subj.ParseService(subject); ok {
		return &origin{subject: subject, class: wire.ClassQueue, from: PID(from), to: in.cfg.pid}
	}
	class, topic := wire.ClassCast, ""
	from, ok := in.subj.ParseCast(subject)
	if !ok {
		class = wire.ClassTopic
		topic, from, ok = in.subj.ParseTopic(subject)
	}
	if !ok || PID(from) == External { // a plain client speaks to one process at a time
		return nil
	}
	return &origin{subject: subject, class: class, from: PID(from), to: Everyone, topic: topic, own: PID(from) == in.cfg.pid}
}

// linked takes in a message of class u that came on a link.
func (d *decoder) linked(m *nats.Msg, s *origin, t wire.Tag) {
	in := d.in
	if t.Kind == wire.KindProbe {
		in.intake.Probe(string(s.from), t, in.cfg.peers.lifeOf(s.from), time.Now())
		return
	}
	l := in.intake.Find(string(s.from), t)
	if l == nil {
		in.stray.Add(1)
		return
	}
	s.framed = sourceOf(t.Nonce, s.framed)
	d.room()
	for a := l.Read(t, m, time.Now()); a.Next(); {
		switch a.Result {
		case intake.Message:
			msg := d.add()
			msg.fillLinked(in, s, &a.Item)
			msg.large = a.Reserved
			if a.HoldsWindow || a.Reserved {
				msg.hold(l, s)
			}
			if d.full() {
				a.Pause()
				d.room()
			}
		case intake.Reply:
			it := &a.Item
			in.outcomes.answered(s.from, wire.Tag{Kind: it.Kind, Type: it.Type, ID: it.ID, Secret: it.Secret}, it.Data)
		case intake.TooLarge:
			in.tooLarge(s, &a.Item)
		default:
			in.dropLinked(m, a.Result, a.Err)
		}
	}
}

// fillLinked makes a message of an item that came on a link from s. m is zero.
func (m *Message) fillLinked(in *inbound, s *origin, it *wire.Item) {
	m.fill(it)
	m.From, m.To, m.Mode, m.source = s.from, in.cfg.pid, Reliable, s.framed
	if it.Kind.AwaitsReply() {
		m.Mode = modeOf(it.Kind)
		m.ask(s.framed.nonce, &asked{replier: in.replier, kind: it.Kind, id: it.ID, secret: it.Secret, expiry: expiryOf(it.Wait)})
	}
}

// hold notes in m that m came on the link l. When the program takes m, Message.taken tells l.
func (m *Message) hold(l *intake.Link, s *origin) {
	if a := m.asked(); a != nil {
		a.link = l
		return
	}
	if s.held == nil || s.held.link != l {
		s.held = &source{nonce: l.Nonce, link: l}
	}
	m.source = s.held
}
