package fabric

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/messaging/publish"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSendAndHeader(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	out := &Message{From: "nonsense", To: "b", ID: 7, Header: nats.Header{"K": {"v", "w"}}, Data: []byte("x")}
	mustSendMsg(t, ctx, a, out)
	if out.From != "nonsense" || out.To != "b" || out.ID != 7 || len(out.Header) != 1 {
		t.Errorf("SendMsg changed its argument: %+v", out)
	}
	m := receive(t, b)
	if m.From != "a" || m.To != "b" || m.ID != 7 || m.IsRequest() || string(m.Data) != "x" {
		t.Errorf("received %+v", m)
	}
	if got := m.Header.Values("K"); len(got) != 2 || got[0] != "v" || got[1] != "w" {
		t.Errorf("header = %q, want v, w", got)
	}
	if err := m.Reply(ctx, nil); !errors.Is(err, ErrNotRequest) {
		t.Errorf("Reply to a send = %v, want ErrNotRequest", err)
	}
	for want := uint64(1); want <= 3; want++ { // ids rise, an empty message is one
		mustSend(t, ctx, a, "b", nil)
		if m := receive(t, b); m.ID != want || len(m.Data) != 0 {
			t.Errorf("received ID %d and %d bytes, want %d and 0", m.ID, len(m.Data), want)
		}
	}
	mustSend(t, ctx, a, Everyone, []byte("all"))
	if m := receive(t, b); m.From != "a" || m.To != Everyone || m.ID != 4 {
		t.Errorf("received %+v, want a broadcast with ID 4", m)
	}
	mustFlush(t, ctx, a)
	if s := a.Stats(); s != (Stats{Sent: 5}) {
		t.Errorf("sender's stats = %+v, want 5 sent and nothing else: no broadcast of its own", s)
	}
	if s := b.Stats(); s != (Stats{Received: 5}) {
		t.Errorf("receiver's stats = %+v, want 5 received", s)
	}
}

func TestSendRefuses(t *testing.T) {
	a, _ := pair(t, startServer(t))
	ctx := deadline(t)
	for _, to := range []PID{"", "a b", "*x", ">", "ext", "_", PID(strings.Repeat("x", 65))} {
		if _, ok := errors.AsType[*NameError](a.Send(ctx, to, nil)); !ok {
			t.Errorf("Send to %q: want a NameError", to)
		}
		if _, err := a.Request(ctx, to, nil); err == nil {
			t.Errorf("Request to %q succeeded", to)
		} else if _, ok := errors.AsType[*NameError](err); !ok {
			t.Errorf("Request to %q = %v, want a NameError", to, err)
		}
	}
	if _, err := a.Request(ctx, Everyone, nil); err == nil {
		t.Error("Request to Everyone succeeded")
	}
	for _, key := range []string{"", "Nats-Msg-Id", "nats-x", "FAB-y", "status", "Description", "a:b", "a b", "a\r\nb", "é"} {
		err := a.SendMsg(ctx, &Message{To: "b", Header: nats.Header{key: {"v"}}})
		if _, ok := errors.AsType[*NameError](err); !ok {
			t.Errorf("header key %q: %v, want a NameError", key, err)
		}
	}
	// Data of any size is sent in parts; headers are not.
	wide := nats.Header{"K": {strings.Repeat("v", int(a.transport.nc.MaxPayload()))}}
	for _, mode := range []Mode{Fast, Acked, Reliable} {
		if err := a.SendMsg(ctx, &Message{To: "b", Mode: mode, Header: wide}); !errors.Is(err, ErrTooLarge) {
			t.Errorf("%v: header of too much = %v, want ErrTooLarge", mode, err)
		}
	}
	over, cancel := context.WithCancelCause(ctx)
	cause := errors.New("enough")
	cancel(cause)
	if err := a.Send(over, "b", nil); !errors.Is(err, cause) {
		t.Errorf("Send under an ended ctx = %v, want its cause", err)
	}
}

// TestSmallPayload: what a server does not take at once is sent in parts, whatever it takes.
func TestSmallPayload(t *testing.T) {
	for _, limit := range []int32{publish.MinPayload, 32 << 10} {
		a, b := pair(t, startServerOf(t, limit))
		ctx := deadline(t)
		go func() { _ = b.Handle(ctx, 1, echo) }()
		for _, size := range []int{10, 5000, 10_000, 24 << 10, 31 << 10, 40_000, 100_000, 250_000, 300_000} {
			data := bytes.Repeat([]byte("x"), size)
			if got, err := a.Request(ctx, "b", data); err != nil || !bytes.Equal(got.Data, data) {
				t.Errorf("%d: Request of %d bytes: %v", limit, size, err)
			}
			if err := errors.Join(a.Send(ctx, "b", data), a.Flush(ctx)); err != nil {
				t.Errorf("%d: Send of %d bytes: %v", limit, size, err)
			}
			if err := a.SendMsg(ctx, &Message{To: "b", Mode: Acked, Data: data}); err != nil {
				t.Errorf("%d: Acked, %d bytes: %v", limit, size, err)
			}
			wide := &Message{To: "b", Mode: Reliable, Data: data, Header: nats.Header{"K": {strings.Repeat("v", 10_000)}}}
			for range 3 { // those that follow share a publish, if they may
				if err := errors.Join(a.SendMsg(ctx, &Message{To: "b", Mode: Reliable, Data: data[:10]}), a.SendMsg(ctx, wide)); err != nil {
					t.Errorf("%d: Reliable, %d bytes with a header: %v", limit, size, err)
				}
			}
			if err := a.Flush(ctx); err != nil {
				t.Fatalf("%d: Reliable, %d bytes with a header: %v", limit, size, err)
			}
		}
	}
}

// TestPayloadTooSmall: a server on which not even small messages could share a publish is refused.
func TestPayloadTooSmall(t *testing.T) {
	_, err := Join(deadline(t), Config{Cluster: "c", URL: startServerOf(t, publish.MinPayload-1).ClientURL()})
	if err == nil || !strings.Contains(err.Error(), "max_payload") {
		t.Errorf("Join: %v", err)
	}
}

// TestOrder interleaves sends, broadcasts and messages to topics: 100 000 messages, all once, in order.
func TestOrder(t *testing.T) {
	const total = 100_000
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	ways := []Message{{To: Everyone}, {To: "b"}, {To: "b"}, {To: Everyone}, {Topic: "x"}, {Topic: "y"}, {To: "b"}, {Topic: "z"}}
	for _, name := range []string{"x", "y", "z"} {
		joinTopic(t, b, name)
	}
	// The receiver's inbox holds 65 536: the sender is at most 50 000 ahead.
	read := make(chan struct{}, 4+total/10_000)
	for range 4 {
		read <- struct{}{}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(read)
	wg.Go(func() {
		for i := range total {
			m := ways[i%len(ways)]
			m.Data = fmt.Append(nil, i+1)
			if err := a.SendMsg(ctx, &m); err != nil {
				t.Errorf("Send: %v", err)
			}
			if i%10_000 == 9_999 {
				if err := a.Flush(ctx); err != nil {
					t.Errorf("Flush: %v", err)
				}
				<-read
			}
		}
	})
	want := uint64(1)
	for m, err := range b.Messages(ctx) {
		natstest.Check(t, err)
		if topic := ways[int(want-1)%len(ways)].Topic; m.ID != want || string(m.Data) != fmt.Sprint(want) || m.Topic != topic {
			t.Fatalf("%+v came where message %d of topic %q was due", m, want, topic)
		}
		if want%10_000 == 0 {
			read <- struct{}{}
		}
		if want++; want > total {
			break
		}
	}
	if s := b.Stats(); s != (Stats{Received: total}) {
		t.Errorf("stats = %+v, want %d received and nothing else", s, total)
	}
}

func TestFlushReports(t *testing.T) {
	s := startServer(t)
	v := viewWith("slow")
	var mu sync.Mutex
	var told []Undeliverable
	a := startNode(t, connect(t, s), "a", v, func(cfg *transportConfig) {
		cfg.onUndeliverable = func(u Undeliverable) { mu.Lock(); told = append(told, u); mu.Unlock() }
	})
	startNode(t, connect(t, s), "b", nil, nil)
	ctx := deadline(t)
	want := map[PID]error{"nobody": ErrNoPeer, "slow": ErrUnreachable, "joining": ErrUnreachable}
	for _, to := range []PID{"nobody", "b", "slow", "joining"} {
		mustFast(t, ctx, a, to, nil)
	}
	err := a.Flush(ctx)
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok || len(joined.Unwrap()) != 3 {
		t.Fatalf("Flush = %v, want 3 joined errors", err)
	}
	for i, e := range joined.Unwrap() {
		u, ok := e.(Undeliverable)
		if !ok || !errors.Is(u, want[u.To]) || u.ID == 0 || u != told[i] {
			t.Errorf("error %d = %#v, want an Undeliverable, as OnUndeliverable was told", i, e)
		}
		if !strings.Contains(e.Error(), string(u.To)) || !strings.Contains(e.Error(), fmt.Sprint(u.ID)) {
			t.Errorf("%q does not name the receiver and the message", e)
		}
	}
	if err := a.Flush(ctx); err != nil {
		t.Errorf("second Flush = %v, want nil", err)
	}
	if n := a.Stats().Undeliverable; n != 3 {
		t.Errorf("Undeliverable = %d, want 3", n)
	}
}

// TestFlushBounds sends more into the void than is remembered one by one.
func TestFlushBounds(t *testing.T) {
	const total = 10_000
	v := viewWith()
	a := startNode(t, connect(t, startServer(t)), "a", v, nil)
	ctx := deadline(t)
	for range total {
		mustSend(t, ctx, a, "nobody", nil)
	}
	err := a.Flush(ctx)
	joined := err.(interface{ Unwrap() []error }).Unwrap()
	if len(joined) != maxListedBounces+1 || !errors.Is(joined[maxListedBounces], ErrNoPeer) ||
		!strings.Contains(joined[maxListedBounces].Error(), fmt.Sprint(total-maxListedBounces)) {
		t.Errorf("Flush joined %d errors, the last %v", len(joined), joined[len(joined)-1])
	}
	if n := a.Stats().Undeliverable; n != total {
		t.Errorf("Undeliverable = %d, want %d", n, total)
	}
	if n := v.reads["nobody"]; n > total/10 {
		t.Errorf("the claim was read %d times for one burst", n)
	}
}

// TestFlushCountsByReason: messages that are only counted keep their reason, too. A message that may have
// arrived is not reported as lost, and one that was never sent is not reported as unreachable.
func TestFlushCountsByReason(t *testing.T) {
	a := startNode(t, connect(t, startServer(t)), "a", nil, nil)
	for _, tt := range []struct{ err, want error }{
		{fmt.Errorf("%w: it has left: %w", ErrUnknownOutcome, ErrNoPeer), ErrUnknownOutcome},
		{ErrNoPeer, ErrNoPeer}, {ErrUnreachable, ErrUnreachable}, {ErrInboxFull, ErrInboxFull},
		{ErrDisconnected, ErrDisconnected}, {ErrTooLarge, ErrTooLarge}, {&PermissionError{Op: "publish"}, ErrPermission},
	} {
		for i := range maxListedBounces + 10 {
			a.transport.outcomes.bounces.add(bounceItem{to: "b", id: uint64(i), err: tt.err})
		}
		joined := a.Flush(deadline(t)).(interface{ Unwrap() []error }).Unwrap()
		last := joined[len(joined)-1]
		if want := fmt.Sprintf("10 more messages: %v", tt.want); len(joined) != maxListedBounces+1 || last.Error() != want || !errors.Is(last, tt.want) {
			t.Errorf("Flush joined %d errors, the last %q; want %d and %q", len(joined), last, maxListedBounces+1, want)
		}
	}
}

func TestSelfSend(t *testing.T) {
	a := startNode(t, connect(t, startServer(t)), "a", nil, nil)
	ctx := deadline(t)
	data, header := []byte("x"), nats.Header{"K": {"v"}}
	mustSendMsg(t, ctx, a, &Message{To: "a", Header: header, Data: data})
	data[0], header["K"][0] = '!', "!"
	m := receive(t, a)
	if m.From != "a" || m.To != "a" || m.ID != 1 || string(m.Data) != "x" || m.Header.Get("K") != "v" {
		t.Errorf("received %+v, want what was sent", m)
	}
	if n := a.transport.nc.Stats().OutMsgs; n != 0 {
		t.Errorf("%d messages went to the server", n)
	}
	go func() { _ = a.Handle(ctx, 1, echo) }()
	if m, err := a.Request(ctx, "a", []byte("q")); err != nil || string(m.Data) != "q" || m.From != "a" {
		t.Errorf("Request to self = %+v, %v", m, err)
	}
}

func echo(_ context.Context, m *Message) ([]byte, error) { return m.Data, nil }

func TestPassiveAndOff(t *testing.T) {
	s := startServer(t)
	b := startNode(t, connect(t, s), "b", nil, nil)
	go func() { _ = b.Handle(t.Context(), 1, echo) }()
	ctx := deadline(t)
	for name, mod := range map[string]func(*transportConfig){
		"passive": func(cfg *transportConfig) { cfg.passive = true },
		"off":     func(cfg *transportConfig) { cfg.inbox.Off = true },
	} {
		v := viewWith("p")
		p := startNode(t, connect(t, s), "p", v, mod)
		if m, err := p.Request(ctx, "b", []byte("x")); err != nil || string(m.Data) != "x" {
			t.Errorf("%s: Request = %v, %v", name, m, err)
		}
		if err := p.Broadcast(ctx, nil); err != nil {
			t.Errorf("%s: Broadcast = %v", name, err)
		}
		for _, to := range []PID{"p", "nobody"} {
			if err := p.SendMsg(ctx, &Message{To: to, Mode: Fast}); err != nil {
				t.Errorf("%s: Send = %v", name, err)
			}
		}
		if err := p.Flush(ctx); !errors.Is(err, ErrUnreachable) || !errors.Is(err, ErrNoPeer) {
			t.Errorf("%s: Flush = %v, want self unreachable, and no peer", name, err)
		}
		if _, err := p.Request(ctx, "p", nil); !errors.Is(err, ErrUnreachable) {
			t.Errorf("%s: Request to self = %v, want ErrUnreachable", name, err)
		}
		p.transport.close()
	}
}

// A lateDialer's connections are slow to bring what the server says after its first PONG: the
// limits of the account.
type lateDialer struct{ net.Dialer }

func (d *lateDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := d.Dialer.Dial(network, address)
	return &lateConn{Conn: conn, r: bufio.NewReader(conn), greet: "-"}, err
}

type lateConn struct {
	net.Conn
	r     *bufio.Reader
	greet string // the last line, until the connection is made; "-" before the first
}

func (c *lateConn) Read(p []byte) (n int, err error) {
	switch c.greet {
	case "":
		return c.r.Read(p)
	case "PONG\r\n":
		time.Sleep(20 * time.Millisecond)
		c.greet = ""
		return c.r.Read(p)
	}
	c.greet, err = c.r.ReadString('\n')
	return copy(p, c.greet), err
}

// TestAccountPayload covers a race after a reconnect. The server announces an account's payload limit only
// a moment later, and permanently closes a connection that has exceeded it.
func TestAccountPayload(t *testing.T) {
	s := natstest.Start(t, func(o *server.Options) {
		conf := `no_auth_user: u, accounts { A { jetstream: enabled, users: [{user: u, password: p}], limits: {max_payload: 65536} } }`
		natstest.Check(t, o.ProcessConfigString(conf))
	})
	ctx := deadline(t)
	n, err := Join(ctx, Config{Cluster: "c", PID: "a", URL: s.URL(), NATS: []nats.Option{nats.SetCustomDialer(&lateDialer{})}})
	natstest.Check(t, err)
	defer n.Leave(context.WithoutCancel(ctx))
	natstest.Check(t, n.conn.NC.ForceReconnect())
	for n.conn.NC.Stats().Reconnects == 0 {
		time.Sleep(time.Millisecond)
	}
	natstest.Check(t, n.Send(ctx, "b", make([]byte, 70_000)))
	if err := errors.Join(n.Publish(ctx, "news", make([]byte, 70_000)), n.Flush(ctx)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Publish: %v", err)
	}
	if err := n.conn.NC.Flush(); err != nil || n.Context().Err() != nil {
		t.Errorf("the node has ended: %v: %v", context.Cause(n.Context()), n.conn.NC.LastError())
	}
}
