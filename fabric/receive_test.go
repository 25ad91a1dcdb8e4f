package fabric

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"
	"unsafe"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestExternal: a plain NATS client publishes and requests.
func TestExternal(t *testing.T) {
	s := startServer(t)
	b := startNode(t, connect(t, s), "b", nil, nil)
	raw := connect(t, s)
	ctx := deadline(t)
	const subject = "fab.c1.test.u.b.ext"
	natstest.Publish(t, raw, subject, []byte("hi"))
	m := receive(t, b)
	if m.From != External || m.To != "b" || m.ID != 0 || m.IsRequest() || string(m.Data) != "hi" {
		t.Errorf("received %+v", m)
	}
	for _, reply := range []string{"$KV.S.k", "fab.c1.test.r.a.b.a012345.1", "foo", "_INBOX", "_INBOXES.x"} {
		natstest.PublishMsg(t, raw, &nats.Msg{Subject: subject, Reply: reply})
		if m := receive(t, b); m.IsRequest() || !errors.Is(m.Reply(ctx, nil), ErrNotRequest) {
			t.Errorf("reply address %q: IsRequest = true", reply)
		}
	}
	go func() {
		_ = b.Handle(t.Context(), 1, func(_ context.Context, m *Message) ([]byte, error) {
			if len(m.Data) == 0 {
				return nil, errors.New("empty")
			}
			return m.Data, nil
		})
	}()
	if m, err := raw.RequestWithContext(ctx, subject, []byte("q")); err != nil || string(m.Data) != "q" {
		t.Errorf("nats request = %v, %v", m, err)
	}
	if m, err := raw.RequestWithContext(ctx, subject, nil); err != nil || m.Header.Get("Nats-Service-Error") != "empty" {
		t.Errorf("nats request = %v, %v, want a service error", m, err)
	}
}

const (
	toB  = "fab.c1.test.u.b."
	atR  = "fab.c1.test.r."
	back = "fab._.012345."
	asks = ".q012345.1-0123456789"
)

// invalid are messages that a node b must drop.
var invalid = []nats.Msg{
	{Subject: toB + "a"},
	{Subject: toB + "a", Reply: "spied.x"},
	{Subject: toB + "a", Reply: "_INBOX.x"},
	{Subject: toB + "a", Reply: "$KV.S.k"},
	{Subject: toB + "a", Reply: atR + "victim.b" + asks},
	{Subject: toB + "a", Reply: atR + "victim.a" + asks},
	{Subject: toB + "a", Reply: atR + "a.victim" + asks},
	{Subject: toB + "a", Reply: atR + "a._" + asks},
	{Subject: toB + "a", Reply: atR + "a.b" + ".2q012345.1-0123456789"},
	{Subject: toB + "a", Reply: back + "b.b.1"},
	{Subject: toB + "a", Reply: back + "b.s.0"},
	{Subject: toB + "a", Reply: back + "b.s.LygHa16AHYG"},
	{Subject: toB + "a", Reply: back + "b.s.1.x"},
	{Subject: toB + "é", Reply: back + "b.s.1"},
	{Subject: toB + "a", Reply: back + "a.s.1"},
	{Subject: toB + "a", Reply: back + "_.s.1"},
	{Subject: toB + "a", Reply: back + "b" + asks},
	{Subject: toB + "a", Reply: back + "b.q.1-0123456789"},
	{Subject: toB + "a", Reply: "fab._.01234.b.s.1"},
	{Subject: toB + "a", Reply: "fab._.012-45.b.s.1"},
	{Subject: toB + "a", Reply: atR + "a.b.s012345.1"}, // such a message has a return address
	{Subject: toB + "a", Reply: atR + "a.b.s.1"},
	{Subject: "fab.c1.test.b.a"},
	{Subject: "fab.c1.test.b.ext"},
	{Subject: "fab.c1.test.b.a", Reply: back + "_.s.1"},
	{Subject: "fab.c1.test.b.a", Reply: atR + "a._" + ".c012345.1-0123456789"}, // nobody awaits everyone's acceptance
	{Subject: "fab.c1.test.b.a", Reply: atR + "a.b" + asks},
	{Subject: toB + "a", Reply: back + "b.s.1", Header: nats.Header{"Nats-Stream": {"S"}}},
	{Subject: toB + "a", Reply: back + "b.s.1", Header: nats.Header{"Nats-Sequence": {"1"}}},
	{Subject: toB + "a", Reply: back + "b.s.1", Header: nats.Header{"Status": {"503"}}},
	{Subject: toB + "ext", Header: nats.Header{"Nats-Subject": {"x"}}},
}

// TestInvalid: what has no valid tag, or is JetStream's, is dropped and counted,
// and nothing is published to where its reply subject points.
func TestInvalid(t *testing.T) {
	s := startServer(t)
	b := startNode(t, connect(t, s), "b", nil, nil)
	go func() { _ = b.Handle(t.Context(), 1, echo) }()
	raw := connect(t, s)
	spied := natstest.Must(raw.SubscribeSync("spied.>"))(t)
	spiedR := natstest.Must(raw.SubscribeSync("fab.c1.test.r.victim.>"))(t)
	for _, m := range invalid {
		natstest.PublishMsg(t, raw, &m)
	}
	// Aim an acknowledgement of JetStream's at b, as if from a.
	js := natstest.JetStream(t, raw)
	ctx := deadline(t)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	natstest.PublishMsg(t, raw, &nats.Msg{Subject: "s", Reply: toB + "a"})
	want := uint64(len(invalid) + 1)
	natstest.Eventually(t, "the acknowledgement", func() bool { return b.Stats().Invalid >= want })
	if s := b.Stats(); s != (Stats{Invalid: want}) {
		t.Errorf("stats = %+v, want %d invalid and nothing else", s, want)
	}
	if _, err := js.Stream(ctx, "S"); err != nil {
		t.Errorf("the stream: %v", err)
	}
	for _, sub := range []*nats.Subscription{spied, spiedR} {
		if n, _, err := sub.Pending(); err != nil || n != 0 {
			t.Errorf("%d messages to %s, %v", n, sub.Subject, err)
		}
	}
}

// TestInboxFull: both bounds; the sender of a request is told.
func TestInboxFull(t *testing.T) {
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", nil, nil)
	ctx := deadline(t)
	each := (&Message{Data: make([]byte, 100)}).footprint()
	for name, box := range map[string]Inbox{"messages": {Messages: 10}, "bytes": {Bytes: 10*each + 5}} {
		b := startNode(t, connect(t, s), "b", nil, func(cfg *transportConfig) { cfg.inbox = box })
		for range 25 {
			mustSend(t, ctx, a, "b", make([]byte, 100))
		}
		if _, err := a.Request(ctx, "b", make([]byte, 100)); !errors.Is(err, ErrInboxFull) {
			t.Errorf("%s: Request = %v, want ErrInboxFull", name, err)
		}
		raw := connect(t, s)
		if m, err := raw.RequestWithContext(ctx, "fab.c1.test.u.b.ext", make([]byte, 100)); err != nil ||
			m.Header.Get("Nats-Service-Error") != ErrInboxFull.Error() {
			t.Errorf("%s: nats request = %v, %v, want a service error", name, m, err)
		}
		if err := b.Send(ctx, "b", make([]byte, 100)); err != nil { // to itself: the same rule
			t.Errorf("%s: Send to self = %v", name, err)
		}
		if s := b.Stats(); s.Received != 10 || s.Rejected != 18 {
			t.Errorf("%s: %+v, want 10 received, 18 rejected", name, s)
		}
		for want := uint64(1); want <= 10; want++ {
			receive(t, b)
		}
		mustSend(t, ctx, a, "b", make([]byte, 100)) // there is room again
		receive(t, b)
		b.transport.close()
	}
}

// TestBurst sends much more than a receiver that does not receive can hold: every
// message is either in the inbox or counted as rejected.
func TestBurst(t *testing.T) {
	natstest.Medium(t)
	const senders, each, room = 4, 50_000, 65_536
	s := startServer(t)
	b := startNode(t, connect(t, s), "b", nil, func(c *transportConfig) { c.inbox.Messages = room })
	ctx := deadline(t)
	var wg sync.WaitGroup
	for i := range senders {
		a := startNode(t, connect(t, s), PID(fmt.Sprint("a", i)), nil, nil)
		wg.Go(func() {
			for range each {
				if err := a.Send(ctx, "b", make([]byte, 16)); err != nil {
					t.Errorf("Send: %v", err)
					return
				}
			}
			// b says what it refused; what nats.go drops, nobody would.
			if err := a.Flush(ctx); err != nil && !errors.Is(err, ErrInboxFull) {
				t.Errorf("Flush: %v", err)
			}
		})
	}
	wg.Wait()
	natstest.Flush(t, b.transport.nc) // what the server had for b is read
	st := b.Stats()
	for ; st.Received+st.Rejected < senders*each && ctx.Err() == nil; st = b.Stats() {
		_ = b.transport.nc.Flush() // dispatch is behind
	}
	if st.Received != room || st.Rejected != senders*each-room {
		t.Errorf("%+v, want %d received, the others rejected", st, room)
	}
	if n := b.transport.scope.Dropped(); n != 0 {
		t.Errorf("nats.go dropped %d", n)
	}
	got := make(map[PID]uint64)
	for range st.Received {
		m := receiveBy(t, ctx, b)
		if m.ID <= got[m.From] {
			t.Fatalf("message %d from %s after %d", m.ID, m.From, got[m.From])
		}
		got[m.From] = m.ID
	}
}

// The messages that nats.go dropped still count when a drain has ended the subscriptions.
func TestDropCountSurvivesDrain(t *testing.T) {
	natstest.Medium(t)
	s := startServer(t)
	b, plain := startNode(t, connect(t, s), "b", nil, nil), connect(t, s)
	ctx := deadline(t)
	b.transport.inbound.inbox.mu.Lock() // the dispatcher waits
	for range channelCap + 10_000 {
		natstest.Publish(t, plain, "fab.c1.test.u.b.ext", nil)
	}
	natstest.Check(t, errors.Join(plain.Flush(), b.transport.nc.Flush()))
	b.transport.inbound.inbox.mu.Unlock()
	before, subs := b.Stats().Dropped, b.transport.nc.NumSubscriptions()
	if before == 0 {
		t.Fatal("nats.go dropped nothing")
	}
	natstest.Check(t, b.transport.stopIntake(ctx))
	for b.transport.nc.NumSubscriptions() > subs-2 && ctx.Err() == nil { // classes u and b
		time.Sleep(time.Millisecond)
	}
	if n := b.Stats().Dropped; n < before {
		t.Errorf("%d dropped messages, %d before the drain", n, before)
	}
	b.transport.close()
	if n := b.Stats().Dropped; n < before {
		t.Errorf("%d dropped messages after the node has closed, %d before", n, before)
	}
}

// TestReceivers: each message goes to one of those who receive.
func TestReceivers(t *testing.T) {
	const total, receivers = 20_000, 8
	a, b := pair(t, startServer(t))
	ctx, cancel := context.WithCancel(deadline(t))
	defer cancel()
	var mu sync.Mutex
	seen := make(map[uint64]int)
	var wg sync.WaitGroup
	for i := range receivers {
		wg.Go(func() {
			for {
				short, stop := context.WithTimeout(ctx, time.Duration(i+1)*time.Millisecond)
				m, err := b.Receive(short)
				stop()
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					continue
				}
				mu.Lock()
				if seen[m.ID]++; len(seen) == total {
					cancel()
				}
				mu.Unlock()
			}
		})
	}
	for range total {
		mustSend(t, ctx, a, "b", nil)
	}
	wg.Wait()
	for id, n := range seen {
		if n != 1 {
			t.Errorf("message %d was received %d times", id, n)
		}
	}
	if len(seen) != total {
		t.Errorf("%d received, want %d", len(seen), total)
	}
}

// TestMessageIsSmall: more than half of what is allocated for a gathered message of a few bytes is
// the Message.
func TestMessageIsSmall(t *testing.T) {
	if size := unsafe.Sizeof(Message{}); size > 128 {
		t.Errorf("a Message has %d bytes", size)
	}
}

// TestMessagesKeepTheirSendersEpoch: when messages of two lives of a PID come mixed, in whatever form, each has the
// epoch of its own.
func TestMessagesKeepTheirSendersEpoch(t *testing.T) {
	const p = "fab.c1.test."
	d := newTestDecoder(newTestTransport())
	frame := wire.AppendItem(wire.AppendItem(nil, &wire.Item{Kind: wire.KindSend, ID: 3}), &wire.Item{Kind: wire.KindSend, ID: 4})
	forms := map[string]*nats.Msg{
		"bare":  {Subject: p + "u.b.a", Reply: "fab._.LIFE.b.s.1"},
		"typed": {Subject: p + "u.b.a", Reply: "fab._.LIFE.b.st.2"},
		"frame": {Subject: p + "u.b.a", Reply: "fab._.LIFE.b.m.3-", Data: frame},
		"asks":  {Subject: p + "u.b.a", Reply: p + "r.a.b.cLIFE.5-0123456789"},
	}
	come := func(form, life string) {
		t.Helper()
		m := *forms[form]
		m.Reply = strings.Replace(m.Reply, "LIFE", life, 1)
		got := d.decoded(&m)
		if len(got) == 0 {
			t.Fatalf("%s of %s: dropped", form, life)
		}
		for _, got := range got {
			if got.Epoch() != life {
				t.Errorf("%s of %s: epoch %s", form, life, got.Epoch())
			}
		}
	}
	for first := range forms {
		for second := range forms {
			for third := range forms {
				come(first, "aaaaaa")
				come(second, "bbbbbb")
				come(third, "aaaaaa")
			}
		}
	}
}

// A sender of a later level that takes a receiver for one learns that it is none, whether it
// waits for an answer or not.
func TestLaterKindsAreAnswered(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	tp := a.transport
	publish := func(reply string) {
		t.Helper()
		natstest.Check(t, tp.nc.PublishRequest(tp.subj.Peer("b"), reply, []byte("later")))
	}

	w := tp.outcomes.calls.Open(7, "b", "")
	publish(tp.subj.Reply("a", "b") + "Z" + tp.nonce + "Type.7-" + w.Secret + "-later-still")
	answer, err := tp.outcomes.calls.Await(ctx, w, DefaultRequestTimeout)
	if err == nil {
		err = tp.resultError(ctx, "b", answer)
	}
	if !errors.Is(err, ErrNotUnderstood) {
		t.Errorf("a request of a later kind ended with %v, want ErrNotUnderstood", err)
	}

	publish(tp.subj.Back(tp.nonce, "b") + "Z.9-later")
	publish(tp.subj.Reply("a", "b") + "7" + tp.nonce + ".A")
	var lost []uint64
	for len(lost) < 2 && ctx.Err() == nil {
		err := a.Flush(ctx)
		for _, err := range unjoin(err) {
			if u, ok := errors.AsType[Undeliverable](err); ok && errors.Is(u.Err, ErrNotUnderstood) && u.To == "b" {
				lost = append(lost, u.ID)
			}
		}
	}
	if len(lost) != 2 || lost[0]+lost[1] != 19 {
		t.Errorf("Flush reports messages %v as not understood, want 9 and 10", lost)
	}
	if got := b.Stats().Invalid; got != 3 {
		t.Errorf("the receiver counts %d invalid messages, want 3", got)
	}

	// What is no tag of any level gets no answer.
	for _, reply := range []string{
		"", "x", tp.subj.Reply("a", "b") + "Z", tp.subj.Reply("a", "b") + "Zshort.1", tp.subj.Reply("a", "c") + "Z" + tp.nonce + ".1",
		tp.subj.Back(tp.nonce, "c") + "Z.9", tp.subj.Back("no", "b") + "Z.9", tp.subj.Reply("a", "b") + string(wire.KindSend) + tp.nonce + ".1",
	} {
		if tag, ok := b.transport.subj.ParseUnknownTag(reply, "a", "b"); ok {
			t.Errorf("LaterTag(%q) = %+v, want none", reply, tag)
		}
	}
}

// unjoin returns the errors that errors.Join made one of.
func unjoin(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	return []error{err}
}
