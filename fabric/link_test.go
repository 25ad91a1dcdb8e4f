package fabric

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// reliable sends data in mode Reliable.
func reliable(ctx context.Context, n *Node, to PID, data []byte) error {
	return n.SendMsg(ctx, &Message{To: to, Mode: Reliable, Data: data})
}

// checkNumbered checks that n receives the messages numbered 1 to total, each once.
func checkNumbered(t *testing.T, ctx context.Context, n *Node, total int) {
	t.Helper()
	for i := 1; i <= total; i++ {
		m, err := n.Receive(ctx)
		if err != nil {
			t.Fatalf("message %d of %d: %v", i, total, err)
		}
		if want := fmt.Sprint(i); string(m.Data) != want || m.Mode != Reliable {
			t.Fatalf("message %.20q, mode %v, want %q", m.Data, m.Mode, want)
		}
	}
}

func TestReliable(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	const total = 20_000
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := 1; i <= total; i++ {
			if err := reliable(ctx, a, "b", fmt.Append(nil, i)); err != nil {
				t.Errorf("message %d: %v", i, err)
				return
			}
		}
		if err := a.Flush(ctx); err != nil {
			t.Errorf("Flush: %v", err)
		}
	})
	checkNumbered(t, ctx, b, total)
	wg.Wait()
	if n := b.transport.inbound.duplicates.Load() + b.transport.inbound.stray.Load() + b.Stats().Invalid + b.Stats().Rejected; n != 0 {
		t.Errorf("%d messages were sent in vain", n)
	}
}

// TestReliableFields: whatever a message can have goes over a link as well.
func TestReliableFields(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	for i, m := range []Message{
		{ID: 5, Type: "T", Data: []byte("x")},
		{ID: 3, Header: nats.Header{"K": {"v", "w\r\n"}, "L": {"1"}}},
		{Header: nats.Header{"K": {"v"}}, Data: make([]byte, 3*wire.MaxPart), Type: "Big"},
		{ID: 9},
	} {
		m.To, m.Mode = "b", Reliable
		mustSendMsg(t, ctx, a, &m)
		got := receive(t, b)
		if m.ID != 0 && got.ID != m.ID || got.Type != m.Type || !bytes.Equal(got.Data, m.Data) || len(got.Header) != len(m.Header) || got.From != "a" {
			t.Errorf("message %d came as id %d, type %q, header %v, %d bytes", i, got.ID, got.Type, got.Header, len(got.Data))
		}
		if m.Header != nil && got.Header.Get("K") != "v" {
			t.Errorf("message %d has header %v", i, got.Header)
		}
	}
}

// TestBackPressure: a receiver that does not receive holds its sender back, whatever
// its inbox, and refuses nothing.
func TestBackPressure(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startNode(t, s.Connect(), "a", nil, nil)
		b := startNode(t, s.Connect(), "b", nil, func(c *transportConfig) { c.inbox = Inbox{Messages: 100} })
		ctx := deadline(t)
		n := 0
		for {
			brief, cancel := context.WithTimeout(ctx, time.Second)
			err := reliable(brief, a, "b", fmt.Append(nil, n+1))
			cancel()
			if errors.Is(err, context.DeadlineExceeded) {
				break
			}
			if err != nil {
				t.Fatalf("message %d: %v", n+1, err)
			}
			n++
		}
		if n != int(wire.FirstGrant.Seq) {
			t.Errorf("%d messages were sent to one who takes none, want %d", n, wire.FirstGrant.Seq)
		}
		checkNumbered(t, ctx, b, n)
		if err := reliable(ctx, a, "b", fmt.Append(nil, n+1)); err != nil {
			t.Errorf("after it was emptied: %v", err)
		}
		if m := receive(t, b); string(m.Data) != fmt.Sprint(n+1) {
			t.Errorf("received %q", m.Data)
		}
		if st := b.Stats(); st.Rejected != 0 {
			t.Errorf("%d were rejected", st.Rejected)
		}
	})
}

// TestReliableGone: what cannot arrive any more is reported.
func TestReliableGone(t *testing.T) {
	s := startServer(t)
	v := viewWith("b")
	a := startNode(t, connect(t, s), "a", v, nil)
	ctx := deadline(t)
	mustReliable(t, ctx, a, "nobody", nil)
	if err := a.Flush(ctx); !errors.Is(err, ErrNoPeer) {
		t.Errorf("to nobody: %v", err)
	}
	nc := connect(t, s)
	b := startNode(t, nc, "b", v, nil)
	mustReliable(t, ctx, a, "b", []byte("1"))
	checkNumbered(t, ctx, b, 1)
	mustFlush(t, ctx, a)
	// b is replaced by another process with its PID.
	b.transport.close()
	mustReliable(t, ctx, a, "b", []byte("2"))
	b = startNode(t, connect(t, s), "b", v, nil)
	err := a.Flush(ctx)
	if u, ok := errors.AsType[Undeliverable](err); !ok || u.To != "b" || !errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("to one that was replaced: %v", err)
	}
	mustReliable(t, ctx, a, "b", []byte("1"))
	checkNumbered(t, ctx, b, 1)
}

// TestReliableSlowMember: a broadcast is one message to each. A member whose window is full keeps it from nobody
// else, and gets it when it has room.
func TestReliableSlowMember(t *testing.T) {
	s := startServer(t)
	v := viewWith("a", "b", "c")
	a := startNode(t, connect(t, s), "a", v, nil)
	b := startNode(t, connect(t, s), "b", v, func(c *transportConfig) { c.inbox.Messages = 10 })
	c := startNode(t, connect(t, s), "c", v, nil)
	ctx := deadline(t)
	n := int(wire.FirstGrant.Seq) + 1
	sent := natstest.Go(func() error {
		for i := 1; i < n; i++ {
			if err := reliable(ctx, a, Everyone, fmt.Append(nil, i)); err != nil {
				t.Error(err)
			}
		}
		return reliable(ctx, a, Everyone, fmt.Append(nil, n))
	})
	checkNumbered(t, ctx, c, n)
	select {
	case err := <-sent:
		t.Errorf("the last did not wait for b: %v", err)
	default:
	}
	checkNumbered(t, ctx, b, n)
	natstest.Check(t, <-sent)
}

// TestLarge: data of any size, in every way of sending, arrives as it was.
func TestLarge(t *testing.T) {
	natstest.Medium(t)
	_, all := startMembers(t, nil, "a", "b")
	a, b := all["a"], all["b"]
	ctx := deadline(t)
	random := rand.NewChaCha8([32]byte{})
	for _, size := range []int{wire.MaxPart - 1, wire.MaxPart, wire.MaxPart + 1, 2 * wire.MaxPart, 5<<20 + 17} {
		data := make([]byte, size)
		_, _ = random.Read(data)
		go func() {
			m := receive(t, b)
			if !m.IsRequest() || !bytes.Equal(m.Data, data) {
				t.Errorf("request of %d bytes came as %d", size, len(m.Data))
			}
			if err := m.Reply(ctx, m.Data); err != nil {
				t.Errorf("Reply: %v", err)
			}
		}()
		if m, err := a.Request(ctx, "b", data); err != nil || !bytes.Equal(m.Data, data) {
			t.Fatalf("request of %d bytes: %v", size, err)
		}
		for name, send := range map[string]func() error{
			"Send":      func() error { return a.Send(ctx, "b", data) },
			"Broadcast": func() error { return a.Broadcast(ctx, data) },
			"Acked":     func() error { return ack(ctx, a, Message{To: "b", Data: data}) },
			"Reliable":  func() error { return reliable(ctx, a, "b", data) },
		} {
			if err := send(); err != nil {
				t.Errorf("%s of %d bytes: %v", name, size, err)
			}
			if m := receive(t, b); !bytes.Equal(m.Data, data) {
				t.Errorf("%s of %d bytes came as %d", name, size, len(m.Data))
			}
		}
	}
	if n := b.transport.links.intake.Reserved(); n != 0 {
		t.Errorf("%d bytes are still reserved", n)
	}
}

// TestLargeMemory: messages in parts wait for each other when there is no memory for all.
func TestLargeMemory(t *testing.T) {
	s := startServer(t)
	const size = 1 << 20
	b := startNode(t, connect(t, s), "b", nil, func(c *transportConfig) { c.inbox = Inbox{Bytes: size + size/2} })
	ctx := deadline(t)
	const senders, each = 3, 5
	var wg sync.WaitGroup
	defer wg.Wait()
	for i := range senders {
		a := startNode(t, connect(t, s), PID(fmt.Sprint("a", i)), nil, nil)
		wg.Go(func() {
			for n := range each {
				if err := reliable(ctx, a, "b", bytes.Repeat([]byte{byte(n)}, size)); err != nil {
					t.Errorf("Send: %v", err)
				}
			}
		})
	}
	got := make(map[PID]int)
	for range senders * each {
		m := receive(t, b)
		if len(m.Data) != size || m.Data[0] != byte(got[m.From]) {
			t.Fatalf("%d bytes of %d from %s, want %d", len(m.Data), m.Data[0], m.From, got[m.From])
		}
		got[m.From]++
	}
	if st := b.Stats(); st.Rejected != 0 {
		t.Errorf("%+v, want none rejected", st)
	}
}

// TestLargeReportedWhole: a message in parts, of which the first were acknowledged, is
// reported when the link fails.
func TestLargeReportedWhole(t *testing.T) {
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", viewWith("b"), nil)
	b := connect(t, s) // speaks for the process b
	names := make(chan string, 100)
	natstest.Subscribe(t, b, a.transport.subj.Prefix+wire.ClassPeer+"b.*", func(m *nats.Msg) {
		rest, _ := wire.NewSubjects("c1", "test", "b").CutReply(m.Reply, "a", "b")
		if tg, ok := wire.ParseTag(rest); ok && tg.Kind == wire.KindLink {
			names <- tg.Secret
		}
	})
	sent := natstest.Go(func() error {
		return a.SendMsg(t.Context(), &Message{To: "b", Mode: Reliable, ID: 7, Data: make([]byte, 1<<20)})
	})
	say := func(name string, k wire.Kind, data []byte) {
		word := wire.Tag{Kind: k, Nonce: a.transport.nonce, ID: 1, Secret: name}
		if err := b.Publish(string(word.Append([]byte(a.transport.subj.Reply("a", "b")))), data); err != nil {
			t.Error(err)
		}
	}
	name := <-names
	say(name, wire.KindState, wire.AppendState(nil, window.State{Acked: 1, Grant: window.Grant{Seq: 4096, Bytes: 4 << 20}}))
	natstest.Check(t, <-sent)
	say(name, wire.KindNoLink, nil)
	err := a.Flush(deadline(t))
	if u, ok := errors.AsType[Undeliverable](err); !ok || u.ID != 7 || !errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("Flush: %v, want message 7 of unknown outcome", err)
	}
}

// TestPayloadLowered: what the server does not take any more is reported, and holds up nothing.
func TestPayloadLowered(t *testing.T) {
	var opts *server.Options
	s := natstest.Start(t, func(o *server.Options) { opts = o })
	v := viewWith("b")
	a := startNode(t, s.Connect(nats.MaxReconnects(-1), nats.ReconnectWait(10*time.Millisecond)), "a", v, nil)
	ctx := deadline(t)
	mustReliable(t, ctx, a, "b", make([]byte, 200_000)) // nobody is there yet
	opts.MaxPayload = 64 << 10
	s.Restart()
	b := startNode(t, s.Connect(), "b", nil, nil)
	if err := a.Flush(ctx); !errors.Is(err, ErrTooLarge) || !errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("Flush: %v", err)
	}
	natstest.Check(t, errors.Join(reliable(ctx, a, "b", make([]byte, 200_000)), a.Flush(ctx)))
	if m := receive(t, b); len(m.Data) != 200_000 {
		t.Errorf("%d bytes came", len(m.Data))
	}
}

// TestIdleLinksForgotten: a process that sends to many, one after the other, does not keep a link
// to each.
func TestIdleLinksForgotten(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startNode(t, s.Connect(), "a", nil, nil)
		for i := range 10 {
			b := startNode(t, s.Connect(), PID(fmt.Sprint("b", i)), nil, nil)
			mustReliable(t, t.Context(), a, b.transport.cfg.pid, nil)
			receive(t, b)
		}
		time.Sleep(wire.LinkIdleTimeout)
		if n := len(a.transport.out.Links()); n != 0 {
			t.Errorf("%d links are kept", n)
		}
	})
}

// TestReliableRestarted restarts each end under its PID. All messages of a restarted sender must be
// received, and a restarted receiver must get what is sent to it from then on.
func TestReliableRestarted(t *testing.T) {
	s, v, ctx := startServer(t), viewWith("a", "b"), deadline(t)
	b := startNode(t, connect(t, s), "b", v, nil)
	for range 3 {
		a := startNode(t, connect(t, s), "a", v, nil)
		for i := 1; i <= 10; i++ {
			mustReliable(t, ctx, a, "b", fmt.Append(nil, i))
		}
		checkNumbered(t, ctx, b, 10)
		a.transport.close()
	}
	a := startNode(t, connect(t, s), "a", v, nil)
	for i := range 3 {
		mustReliable(t, ctx, a, "b", []byte("1"))
		// The messages that were on their way when b ended are reported. The next life of b misses nothing.
		if err := a.Flush(ctx); err != nil && (i == 0 || !errors.Is(err, ErrUnknownOutcome)) {
			t.Fatal(err)
		}
		if i > 0 {
			mustReliable(t, ctx, a, "b", []byte("1"))
		}
		checkNumbered(t, ctx, b, 1)
		b.transport.close()
		b = startNode(t, connect(t, s), "b", v, nil)
	}
}

// silentBucket are peers of which nobody is in the view, and whose records cannot be read.
type silentBucket struct{ testPeers }

func (silentBucket) isUnclaimed(ctx context.Context, _ PID) bool { <-ctx.Done(); return false }

// A node with links to many unreachable processes must still serve its other links while the bucket does
// not reply. So an idle stream does not stall.
func TestStreamBesideLostLinks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startNode(t, s.Connect(), "a", nil, func(c *transportConfig) { c.peers = silentBucket{c.peers.(testPeers)} })
		b := startNode(t, s.Connect(), "b", nil, nil)
		ctx := natstest.Within(t, 10*time.Minute)
		out, in := openAndWrite(t, a, b, -1, "x")
		for i := range 40 {
			mustReliable(t, ctx, a, PID(fmt.Sprint("away-", i)), nil)
		}
		time.AfterFunc(5*time.Minute, func() { _ = out.Close() }) // its error is that of the reader
		if data, err := io.ReadAll(in); err != nil || string(data) != "x" {
			t.Errorf("read %q, %v", data, err)
		}
		_ = in.Close()
	})
}

// TestLinkDenied checks that the writer of a stream and the sender of a Reliable message get an error, and
// do not wait indefinitely, if the server denies publishing to the receiver.
func TestLinkDenied(t *testing.T) {
	s := startSecured(t, []string{"fab.c1.test.u.b.a", "fab.c1.test.s.>"}, "a", "b")
	v := viewWith("a", "b")
	a := startAs(t, s, "a", v)
	startAs(t, s, "b", v)
	ctx := deadline(t)
	out := mustOpen(t, ctx, a, "b", "x", -1)
	_, err := out.Write([]byte("x"))
	if err = errors.Join(err, out.Close()); !errors.Is(err, ErrPermission) {
		t.Errorf("the stream ends with %v, want ErrPermission", err)
	}
	if err := errors.Join(reliable(ctx, a, "b", nil), a.Flush(ctx)); !errors.Is(err, ErrPermission) {
		t.Errorf("the message ends with %v, want ErrPermission", err)
	}
}

// TestReliableBeforeView: a link that began before its receiver was in the view ends with that receiver, too. The next
// process of the same PID gets the next message.
func TestReliableBeforeView(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var life atomic.Uint64 // of b, as a sees it
		a := startNode(t, s.Connect(), "a", nil, func(c *transportConfig) {
			c.peers = testPeers{fakeView: c.peers.(testPeers).fakeView, pid: "a", life: func(PID) uint64 { return life.Load() }}
		})
		ctx := deadline(t)
		for n := range uint64(3) {
			b := startNode(t, s.Connect(), "b", nil, nil)
			if n > 0 { // the first b is in the view later
				life.Store(n + 1)
			}
			if err := errors.Join(reliable(ctx, a, "b", nil), a.Flush(ctx)); err != nil {
				t.Errorf("the message to process %d: %v", n+1, err)
			}
			if m, err := b.Receive(ctx); err != nil || m.ID != n+1 {
				t.Errorf("process %d received %+v, %v", n+1, m, err)
			}
			life.Store(n + 1)
			time.Sleep(6 * time.Second) // in fake time
			b.transport.close()
		}
	})
}
