package fabric

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// startTap collects what n taps until stop is called.
func startTap(t *testing.T, n *Node, classes ...string) (seen <-chan Traffic, stop func() error) {
	t.Helper()
	ctx, cancel := context.WithCancel(deadline(t))
	ch := make(chan Traffic, 100)
	done := make(chan error, 1)
	before := n.transport.nc.NumSubscriptions()
	go func() {
		for tr, err := range n.Tap(ctx, classes...) {
			if err != nil {
				done <- err
				return
			}
			ch <- tr
		}
		done <- nil
	}()
	for n.transport.nc.NumSubscriptions() < before+max(len(classes), 1) && ctx.Err() == nil {
		natstest.Flush(t, n.transport.nc)
	}
	natstest.Flush(t, n.transport.nc)
	return ch, func() error { cancel(); return <-done }
}

// summarizeTraffic is a Traffic in one word.
func summarizeTraffic(tr Traffic) string {
	s := tr.Class + " " + tr.Kind + " " + string(tr.From) + ">" + string(tr.To) + " " + tr.Name + " " + string(tr.Data)
	if tr.Invalid != "" {
		s += " !" + tr.Invalid
	}
	return strings.Join(strings.Fields(s), " ")
}

func TestTap(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	p := startNode(t, connect(t, s), "p", nil, func(c *transportConfig) { c.passive = true })
	ctx := deadline(t)
	joinTopic(t, b, "news")
	serve(t, b, "mail", 1, echo)
	seen, stop := startTap(t, p, "u", "b", "g", "q", "r", "y", "kv")
	raw := connect(t, s)
	check := func(err error, want ...string) {
		t.Helper()
		natstest.Check(t, err)
		got := []string{}
		for range want {
			tr := natstest.Await(t, "traffic", seen)
			if tr.Missed != 0 {
				t.Errorf("%d missed", tr.Missed)
			}
			got = append(got, summarizeTraffic(tr))
		}
		slices.Sort(got) // the order of two nodes' messages is the server's
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("seen %q, want %q", got, want)
		}
	}
	check(a.Send(ctx, "b", []byte("x")), "u send a>b x")
	check(a.Broadcast(ctx, []byte("x")), "b broadcast a>* x")
	check(a.Publish(ctx, "news", []byte("x")), "g broadcast a>* news x")
	_, err := a.Anycast(ctx, "mail", []byte("x"))
	check(err, "q request a> mail x", "r answer b>a x")
	check(a.transport.signals.Signal("hb", []byte("x")), "y signal a> hb x")
	check(ack(ctx, a, Message{To: "b"}), "u acked a>b", "r ack b>a")
	check(raw.Publish("fab.c1.test.u.b.ext", []byte("x")), "u external ext>b x")
	check(raw.PublishRequest("fab.c1.test.q.mail.ext", "_INBOX.x", []byte("x")), "q external request ext> mail x")
	check(raw.PublishMsg(&nats.Msg{
		Subject: "fab.c1.test.kv.s.a", Data: []byte("x"), Header: nats.Header{"Nats-Sequence": {"7"}, "Nats-Stream": {"S"}},
	}), "kv record > s.a x")
	check(raw.Publish("fab.c1.test.u.b.a", []byte("x")), "u a>b x !its reply subject has no tag of its sender's")
	check(raw.PublishRequest("fab.c1.test.g.news.a", back+"_.s.1", nil), "g a>* news !it is of a kind that does not belong there")
	check(raw.Publish("fab.c1.test.r.b.a.x", nil), "r a>b !its subject has no tag")
	check(raw.PublishRequest("fab.c1.test.u.b.a", atR+"a.b.+012345.7-0123456789-9", []byte("x")), "u part a>b x")
	steps := wire.IDList{}
	steps.Add(1)
	steps.Add(2)
	frame := wire.AppendItem(wire.AppendItem(nil, &wire.Item{Kind: wire.KindBroadcast, ID: 1, Data: []byte("x")}), &wire.Item{Kind: wire.KindBroadcast, ID: 2, Data: []byte("y")})
	reply := back + "_." + string(wire.Tag{Kind: wire.KindMulti, ID: 1, Steps: string(steps.AppendSteps(nil))}.Append(nil))
	check(raw.PublishRequest("fab.c1.test.b.a", reply, frame), "b broadcast a>* x", "b broadcast a>* y")
	check(raw.PublishRequest("fab.c1.test.b.a", reply, frame[:len(frame)-1]), "b broadcast a>* x", "b frame a>* !its frame is malformed")
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Errorf("ended with %v", err)
	}
	natstest.Flush(t, p.transport.nc) // the server knows
	mustSend(t, ctx, a, "nobody", nil)
	if err := a.Flush(ctx); !errors.Is(err, ErrNoPeer) {
		t.Errorf("the tap has ended: Flush = %v, want ErrNoPeer", err)
	}
}

// TestTapDefault: without classes, the server's word about who is not there still comes.
func TestTapDefault(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	seen, stop := startTap(t, b)
	mustSend(t, ctx, a, Everyone, []byte("x"))
	if tr := <-seen; tr.Class != "b" || tr.ID != 1 {
		t.Errorf("seen %+v", tr)
	}
	if _, err := a.Request(ctx, "nobody", nil); !errors.Is(err, ErrNoPeer) {
		t.Errorf("Request = %v, want ErrNoPeer", err)
	}
	if _, err := a.Anycast(ctx, "nothing", nil); !errors.Is(err, ErrNoReceiver) {
		t.Errorf("Anycast = %v, want ErrNoReceiver", err)
	}
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Errorf("ended with %v", err)
	}
	for _, err := range b.Tap(ctx, "z") {
		if !isNameError(err) {
			t.Errorf("class z: %v", err)
		}
	}
	b.transport.close()
	for _, err := range b.Tap(ctx) {
		if !errors.Is(err, ErrClosed) {
			t.Errorf("closed: %v", err)
		}
	}
}

// TestTapSlow: what a slow reader misses is counted.
func TestTapSlow(t *testing.T) {
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", nil, func(c *transportConfig) { c.noBatch = true })
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	b := startNode(t, connect(t, s, quiet), "b", nil, nil)
	ctx := deadline(t)
	subs := b.transport.nc.NumSubscriptions()
	ch := make(chan Traffic) // what is not taken from it waits
	go func() {
		defer close(ch)
		for tr, err := range b.Tap(ctx, "b") {
			if err == nil {
				ch <- tr
			}
			if err != nil || tr.ID == 2*tapCap+1 {
				return
			}
		}
	}()
	publish := func(n int) {
		for range n {
			mustSend(t, ctx, a, Everyone, nil)
		}
		for _, n := range []*Node{a, b} { // it is all here, or dropped
			natstest.Flush(t, n.transport.nc)
		}
	}
	for b.transport.nc.NumSubscriptions() == subs && ctx.Err() == nil {
		publish(0)
	}
	publish(0)
	publish(2 * tapCap)
	seen, missed := uint64(0), uint64(0)
	for tr := range ch {
		missed += tr.Missed
		if seen++; seen+missed == 2*tapCap {
			publish(1)
		}
	}
	if missed == 0 || seen+missed != 2*tapCap+1 {
		t.Errorf("%d seen, %d missed, of %d", seen, missed, 2*tapCap+1)
	}
}

// TestTapConnectionClosed: what is read when the connection has been closed was missed by nobody.
func TestTapConnectionClosed(t *testing.T) {
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", nil, func(c *transportConfig) { c.noBatch = true })
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	nc := connect(t, s, quiet)
	b := startNode(t, nc, "b", nil, nil)
	ctx := deadline(t)
	publish := func(n int) {
		for range n {
			if err := a.Broadcast(ctx, nil); err != nil {
				t.Error(err)
			}
		}
		if err := errors.Join(a.transport.nc.Flush(), nc.Flush()); err != nil {
			t.Error(err)
		}
	}
	subs := nc.NumSubscriptions()
	go func() {
		for nc.NumSubscriptions() == subs && ctx.Err() == nil {
			runtime.Gosched()
		}
		_ = nc.Flush()
		publish(1)
	}()
	seen := 0
	for tr, err := range b.Tap(ctx, "b") {
		natstest.Check(t, err)
		switch seen++; seen {
		case 1:
			publish(2 * tapCap) // while nobody reads
		case 2:
			if tr.Missed == 0 {
				t.Error("nothing was missed")
			}
			nc.Close()
		case 3:
			if tr.Missed != 0 {
				t.Errorf("%d were missed after the connection was closed", tr.Missed)
			}
			return
		}
	}
}

// newTestTransport returns a transport of a node b that has no connection.
func newTestTransport() *transport {
	return assembleTransport(&transportEnv{
		cfg:  transportConfig{pid: "b", peers: testPeers{fakeView: &fakeView{}, pid: "b"}},
		subj: wire.NewSubjects("c1", "test", "b"), nonce: "012345", log: slog.New(slog.DiscardHandler), scope: conn.NewScope(context.Background(), nil),
	})
}

// A testDecoder keeps what it delivers.
type testDecoder struct {
	*decoder
	got []Message
}

func newTestDecoder(tp *transport) *testDecoder {
	d := &testDecoder{}
	d.decoder = &decoder{in: &tp.inbound, deliver: func(b *batch) bool {
		d.got = append(d.got, b.takeAll()...)
		return false
	}}
	return d
}

// taken returns what was delivered since it was last called.
func (d *testDecoder) taken() []Message {
	d.flush()
	got := d.got
	d.got = nil
	return got
}

func (d *testDecoder) decoded(m *nats.Msg) []Message {
	d.decode(m)
	return d.taken()
}

// FuzzTraffic: whatever is published, it is shown as what it is, and a receiver takes
// it if and only if it is not shown as invalid.
func FuzzTraffic(f *testing.F) {
	const p = "fab.c1.test."
	f.Add(p+"u.b.a", p+"r.a.b.q012345.1-0123456789", "", []byte("x"))
	f.Add(p+"b.a", back+"_.b.7", "", []byte("x"))
	f.Add(p+"g.news.a", back+"_.b.7", "", []byte("x"))
	f.Add(p+"u.b.a", back+"b.s.7", "", []byte("x"))
	f.Add(p+"u.b.a", p+"r.a.b.f012345.1-0123456789", "", []byte("x"))
	f.Add(p+"r.b.a.f012345.1-0123456789", "", "", []byte("x"))
	f.Add(p+"q.mail.a", p+"r.a._.q012345.1-0123456789", "", []byte("x"))
	f.Add(p+"q.mail.ext", "", "", []byte("x"))
	f.Add(p+"u.b.ext", "_INBOX.x", "Nats-Stream", []byte("x"))
	f.Add(p+"r.b.a.a012345.1-0123456789", "", "", []byte("x"))
	f.Add(p+"r.b.a.d012345.1-0123456789", "", "", []byte("x"))
	f.Add(p+"y.hb.a", back+"_.y.7", "", []byte("x"))
	f.Add(p+"kv.s.a", "", "Nats-Sequence", []byte("x"))
	f.Add(p+"u.b.a", p+"r.a.b.g012345.1-0123456789", "", []byte("q\x00\x00\x010123456789\x01xc\x00\x00\x02abcdefghij\x01y"))
	f.Add(p+"r.b.a.g012345.1-0123456789", "", "", []byte("a\x00\x00\x010123456789\x01xk\x00\x00\x02abcdefghij\x00"))
	f.Add(p+"b.a", back+"_.m.1-1", "", []byte("b\x00\x00\x01\x01xb\x00\x00\x02\x01y"))
	f.Fuzz(func(t *testing.T, subject, reply, key string, data []byte) {
		s := wire.NewSubjects("c1", "test", "p")
		m := &nats.Msg{Subject: subject, Reply: reply, Data: data}
		if key != "" {
			m.Header = nats.Header{key: {"1"}}
		}
		all := decodeTraffic(s, m)
		if len(all) == 0 && len(data) > 0 {
			t.Fatal("nothing is shown")
		}
		size := 0
		for _, tr := range all {
			size += len(tr.Data)
			if tr.Kind == "" && tr.Invalid == "" {
				t.Errorf("shown as nothing: %+v", tr)
			}
		}
		if size > len(data) {
			t.Errorf("%d bytes are shown as %d", len(data), size)
		}
		switch {
		case strings.HasPrefix(subject, p+"u.b."):
		case (strings.HasPrefix(subject, p+"b.") || strings.HasPrefix(subject, p+"g.")) && !strings.HasSuffix(subject, ".b"):
		default:
			return // b does not receive it
		}
		at := strings.TrimPrefix(reply, p+"r.")
		if strings.Contains(at, ".r") || strings.Contains(at, ".l") || strings.Contains(at, ".p") || strings.Contains(at, ".+") {
			return // whether those are taken depends on the link
		}
		tp := newTestTransport()
		newTestDecoder(tp).decoded(m)
		invalid := slices.ContainsFunc(all, func(tr Traffic) bool { return tr.Invalid != "" })
		if got := tp.inbound.invalid.Load() > 0; got != invalid {
			t.Errorf("%q %q: shown as %+v, dropped: %v", subject, reply, all, got)
		}
	})
}

// TestTapParts: an answer in parts is what it is.
func TestTapParts(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	seen, stop := startTap(t, startNode(t, connect(t, s), "p", nil, nil), "r")
	ctx := deadline(t)
	go func() {
		_ = b.Handle(ctx, 1, func(context.Context, *Message) ([]byte, error) { return make([]byte, 2*wire.MaxPart), nil })
	}()
	natstest.Must(a.Request(ctx, "b", nil))(t)
	for answered := false; !answered; {
		tr := natstest.Await(t, "the answer", seen)
		if tr.Invalid != "" {
			t.Errorf("seen %.100s", summarizeTraffic(tr))
		}
		answered = tr.Kind == kindNames[wire.KindReply] && tr.From == "b" && tr.To == "a"
	}
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Errorf("Tap = %v", err)
	}
}
