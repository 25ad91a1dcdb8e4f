package fabric

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// holdPublisher has n queue what it sends, until release is called.
func holdPublisher(n *Node) (release func()) { return n.transport.out.Hold() }

// awaitQueued waits until n has queued so many messages.
func awaitQueued(t *testing.T, n *Node, messages int) {
	t.Helper()
	natstest.Check(t, n.transport.poll(deadline(t), func() bool { return n.transport.out.Queued() == messages }))
}

// Requests, acknowledged messages and their replies are published in batches, and each caller gets its own reply.
func TestRequestsAreBatched(t *testing.T) {
	const callers = 100
	s := startServer(t)
	a, b := pair(t, s)
	ctx := deadline(t)
	raw := connect(t, s)
	published := make(chan *nats.Msg, 1000)
	for _, subject := range []string{"fab.c1.test.u.b.a", "fab.c1.test.r.a.b.*.*"} {
		natstest.Must(raw.ChanSubscribe(subject, published))(t)
	}
	natstest.Flush(t, raw)
	release, answers := holdPublisher(a), holdPublisher(b)
	errs := make(chan error, callers)
	for i := range callers {
		go func() {
			if i%4 == 0 {
				errs <- a.SendMsg(ctx, &Message{To: "b", Mode: Acked, Ack: Ack(i / 4 % 2), Data: fmt.Append(nil, i)})
				return
			}
			m, err := a.RequestMsg(ctx, &Message{To: "b", Type: "T", Data: fmt.Append(nil, i)})
			if err == nil && (string(m.Data) != fmt.Sprint("to ", i) || m.From != "b" || m.Type != "A") {
				err = fmt.Errorf("request %d is answered %+v", i, m)
			}
			errs <- err
		}()
	}
	awaitQueued(t, a, callers)
	release()
	for range callers {
		m := receive(t, b)
		if m.IsRequest() != (m.Type == "T") || m.IsRequest() == (m.Mode == Acked) || m.From != "a" || m.Epoch() != a.transport.nonce {
			t.Errorf("received %+v", m)
		}
		if m.IsRequest() {
			natstest.Check(t, m.ReplyMsg(ctx, &Message{Type: "A", Data: fmt.Append([]byte("to "), string(m.Data))}))
		} else if err := m.Done(ctx, nil); err != nil {
			t.Error(err)
		}
	}
	awaitQueued(t, b, callers)
	answers()
	for range callers {
		natstest.Check(t, <-errs)
	}
	// Each side had one packet to fill, and the publishes of both are seen.
	for range 2 {
		natstest.Await(t, "a publish", published)
	}
	natstest.Flush(t, raw)
	if n := len(published); n != 0 {
		t.Errorf("%d publishes more than the 2 wanted", n)
	}
	for _, n := range []*Node{a, b} {
		if st := n.Stats(); st.Invalid != 0 || st.Rejected != 0 {
			t.Errorf("%+v", st)
		}
	}
}

// TestBatchedRequestsKeepTheirOrder: requests keep their place among sends and broadcasts.
func TestBatchedRequestsKeepTheirOrder(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	ctx := deadline(t)
	release := holdPublisher(a)
	var wg sync.WaitGroup
	const total = 60
	for i := range total {
		m := &Message{To: "b", Data: fmt.Append(nil, i)}
		switch i % 6 {
		case 1, 2: // a request, from here: its caller must be seen to have queued it
			wg.Go(func() {
				if _, err := a.RequestMsg(ctx, m); err != nil {
					t.Error(err)
				}
			})
			awaitQueued(t, a, i+1)
			continue
		case 5:
			m.To = Everyone
		}
		mustSendMsg(t, ctx, a, m)
	}
	release()
	for i := range total {
		m := receive(t, b)
		if string(m.Data) != fmt.Sprint(i) {
			t.Fatalf("received %s where %d was due", m.Data, i)
		}
		if m.IsRequest() {
			mustReply(t, m, nil)
		}
	}
	wg.Wait()
}

// TestBatchedRequestsToNobody: the server's 503 for several requests ends each of them, also when
// the caller of the first has given up.
func TestBatchedRequestsToNobody(t *testing.T) {
	a, _ := pair(t, startServer(t))
	ctx := deadline(t)
	release := holdPublisher(a)
	gaveUp, giveUp := context.WithCancel(ctx)
	first := natstest.Go(func() error { _, err := a.Request(gaveUp, "nobody", nil); return err })
	awaitQueued(t, a, 1)
	giveUp()
	if err := <-first; !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	errs := make(chan error, 20)
	for range cap(errs) {
		go func() { _, err := a.Request(ctx, "nobody", nil); errs <- err }()
	}
	awaitQueued(t, a, 1+cap(errs))
	release()
	for range cap(errs) {
		if err := <-errs; !errors.Is(err, ErrNoPeer) {
			t.Errorf("Request = %v, want ErrNoPeer", err)
		}
	}
	if n := a.transport.outcomes.calls.Len(); n != 0 {
		t.Errorf("%d calls are left", n)
	}
}

// TestBatchedRequestsNotPublished: when the connection is closed, whose request was queued is told.
func TestBatchedRequestsNotPublished(t *testing.T) {
	a, _ := pair(t, startServer(t))
	ctx := deadline(t)
	release := holdPublisher(a)
	errs := make(chan error, 20)
	for range cap(errs) {
		go func() { _, err := a.Request(ctx, "b", nil); errs <- err }()
	}
	awaitQueued(t, a, cap(errs))
	a.transport.nc.Close()
	release()
	for range cap(errs) {
		if err := <-errs; !errors.Is(err, ErrConnClosed) {
			t.Errorf("Request = %v, want ErrConnClosed", err)
		}
	}
}

// TestBatchedRequestsForged: of several answers each counts with its own secret and from the
// process that was asked, and a frame holds nothing else.
func TestBatchedRequestsForged(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	ctx := deadline(t)
	raw := connect(t, s)
	got := make(chan string, 1)
	go func() {
		m, err := a.Request(ctx, "b", nil)
		if err != nil {
			t.Error(err)
			close(got)
			return
		}
		got <- string(m.Data)
	}()
	m := receive(t, b)
	id, secret, nonce := m.replyState().id, m.replyState().secret, m.replyState().nonce
	frame := func(items ...wire.Item) (f []byte) {
		for i := range items {
			items[i].Data = []byte("forged")
			f = wire.AppendItem(f, &items[i])
		}
		return f
	}
	right := wire.Item{Kind: wire.KindReply, ID: id, Secret: secret}
	at := func(from PID, nonce string) string {
		return "fab.c1.test.r.a." + string(from) + "." + string(wire.Tag{Kind: wire.KindFrame, Nonce: nonce, ID: id, Secret: secret}.Append(nil))
	}
	late := map[string][]byte{ // answers to nobody: no fault of theirs
		at("c", nonce): frame(right),
		at("b", nonce): frame(wire.Item{Kind: wire.KindReply, ID: id, Secret: "0123456789"}, wire.Item{Kind: wire.KindReply, ID: id + 1, Secret: secret}),
	}
	for subject, data := range late {
		natstest.Publish(t, raw, subject, data)
	}
	natstest.Publish(t, raw, at("b", "012345"), frame(right)) // valid, but for another node with this PID
	invalid := []struct {
		subject string
		data    []byte
	}{
		{at("_", nonce), frame(right)},
		{at("b", nonce), []byte(`{"stream":"S","seq":1}`)},
		{at("b", nonce), frame(wire.Item{Kind: wire.KindSend, ID: 1}, right)},
		{at("b", nonce), frame(wire.Item{Kind: wire.KindRequest, ID: id, Secret: secret}, right)},
		{at("b", nonce), frame(wire.Item{Kind: wire.KindReply, ID: id, Secret: secret, Header: nats.Header{"K": {"v"}}})},
	}
	for _, f := range invalid {
		natstest.Publish(t, raw, f.subject, f.data)
	}
	asks := "fab.c1.test.r.a.b." + string(wire.Tag{Kind: wire.KindFrame, Nonce: nonce, ID: 1, Secret: "0123456789"}.Append(nil))
	natstest.PublishMsg(t, raw, &nats.Msg{Subject: "fab.c1.test.u.b.a", Reply: asks, Data: frame(wire.Item{Kind: wire.KindSend, ID: 1}, wire.Item{Kind: wire.KindRequest, ID: 1, Secret: secret})})
	natstest.Flush(t, raw)
	mustReply(t, m, []byte("true"))
	if answer := <-got; answer != "true" {
		t.Errorf("answered %q", answer)
	}
	if n := a.Stats().Invalid; n != uint64(len(invalid)) {
		t.Errorf("%d answers are invalid, want %d", n, len(invalid))
	}
	mustSend(t, ctx, a, "b", []byte("last"))
	if m := receive(t, b); string(m.Data) != "last" || b.Stats().Invalid != 1 {
		t.Errorf("received %q; %d invalid, want 1", m.Data, b.Stats().Invalid)
	}
}
