package fabric

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// ack sends m in mode Acked and returns what the sender learns.
func ack(ctx context.Context, n *Node, m Message) error {
	m.Mode = Acked
	return n.SendMsg(ctx, &m)
}

func TestAcked(t *testing.T) {
	v, all := startMembers(t, nil, "a", "b")
	a, b := all["a"], all["b"]
	ctx := deadline(t)

	if err := ack(ctx, a, Message{To: "b", ID: 7, Type: "T1", Data: []byte("x")}); err != nil {
		t.Fatalf("accepted: %v", err)
	}
	if m := receive(t, b); m.ID != 7 || m.Type != "T1" || m.Mode != Acked || m.IsRequest() {
		t.Errorf("received %+v", m)
	}
	if err := ack(ctx, a, Message{To: "nobody"}); !errors.Is(err, ErrNoPeer) {
		t.Errorf("to nobody: %v", err)
	}
	if err := ack(ctx, a, Message{To: "a"}); err != nil {
		t.Errorf("to itself: %v", err)
	}
	if m := receive(t, a); m.From != "a" || m.Mode != Acked {
		t.Errorf("received %+v", m)
	}

	go func() {
		_ = b.Handle(t.Context(), 1, func(_ context.Context, m *Message) ([]byte, error) {
			if string(m.Data) == "bad" {
				return nil, fmt.Errorf("handler: %w", &RemoteError{Code: "E7", Message: "no"})
			}
			return []byte("discarded"), nil
		})
	}()
	natstest.Check(t, ack(ctx, a, Message{To: "b", Ack: Handled}))
	err := ack(ctx, a, Message{To: "b", Ack: Handled, Data: []byte("bad")})
	if e, ok := errors.AsType[*RemoteError](err); !ok || e.Code != "E7" || e.PID != "b" || e.Message != "handler: no" {
		t.Errorf("handler failed: %#v", err)
	}
	natstest.Check(t, ack(ctx, a, Message{To: Everyone, Ack: Handled}))
	v.change(func() { v.members["c"] = true }) // in the view, and not there
	err = ack(ctx, a, Message{To: Everyone})
	if u, ok := errors.AsType[Undeliverable](err); !ok || u.To != "c" || !errors.Is(err, ErrUnreachable) {
		t.Errorf("everyone, c being away: %v", err)
	}
}

// TestAckedUnknown: without an answer, nobody says that it did not arrive.
func TestAckedUnknown(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx, cancel := context.WithCancel(deadline(t))
	done := natstest.Go(func() error { return ack(ctx, a, Message{To: "b", Ack: Handled}) })
	m := receive(t, b)
	cancel()
	if err := <-done; !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.Canceled) {
		t.Errorf("nobody answers: %v", err)
	}
	natstest.Check(t, m.Done(t.Context(), nil))
	if err := m.Done(t.Context(), nil); !errors.Is(err, ErrReplied) {
		t.Errorf("Done again: %v", err)
	}
}

// TestNoticesAreBounded: notices keep no data of messages, and those that find the queue full are counted.
func TestNoticesAreBounded(t *testing.T) {
	q := noticeSender{queue: wake.NewQueue[notice]()}
	for range maxNotices + 3 {
		q.add(notice{m: Message{ID: 1, Header: nats.Header{"A": {"b"}}, Data: []byte("x")}, refused: true})
	}
	queued := q.queue.Take()
	if m := queued[0].m; m.ID != 1 || m.Data != nil || m.Header != nil {
		t.Errorf("the queue has %+v, want the ID only", m)
	}
	if len(queued) != maxNotices || q.dropped.Load() != 3 {
		t.Errorf("%d notices wait and %d are lost, want %d and 3", len(queued), q.dropped.Load(), maxNotices)
	}
}

// A full inbox is also reported to a node that sends to many members, or to itself.
func TestFullInboxIsReportedToAnySender(t *testing.T) {
	s := startServer(t)
	told := make(chan Undeliverable, 10)
	full := func(c *transportConfig) {
		c.inbox = Inbox{Messages: 1}
		c.mode = Fast
		c.onUndeliverable = func(u Undeliverable) { told <- u }
	}
	a, b := startNode(t, connect(t, s), "a", nil, full), startNode(t, connect(t, s), "b", nil, full)
	ctx := deadline(t)
	joinTopic(t, b, "t")
	for _, m := range []Message{{To: "a"}, {To: "b"}, {To: "a"}, {To: Everyone}, {Topic: "t"}} {
		mustSendMsg(t, ctx, a, &m)
	}
	want := map[uint64]PID{3: "a", 4: "b", 5: "b"}
	for len(want) > 0 {
		u := natstest.Await(t, fmt.Sprint("reports of ", want), told)
		if want[u.ID] != u.To || !errors.Is(u, ErrInboxFull) {
			t.Errorf("told of %v, want one of %v", u, want)
		}
		delete(want, u.ID)
	}
}

// TestAckedBroadcastWaitsForSilentMembersTogether: a broadcast waits as long for several silent members as for one.
func TestAckedBroadcastWaitsForSilentMembersTogether(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		v := viewWith("a", "b", "c")
		a := startNode(t, s.Connect(), "a", v, nil)
		startNode(t, s.Connect(), "b", v, nil)
		startNode(t, s.Connect(), "c", v, nil)
		began := time.Now()
		err := ack(t.Context(), a, Message{To: Everyone, Ack: Handled})
		if took := time.Since(began); took != DefaultRequestTimeout || !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("%v after %v, want ErrUnknownOutcome after %v", err, took, DefaultRequestTimeout)
		}
	})
}

func TestBadMessage(t *testing.T) {
	a, _ := pair(t, startServer(t))
	for _, m := range []Message{
		{To: "b", Type: strings.Repeat("x", MaxType+1)}, {To: "b", Type: "a.b"}, {To: "b", Type: "a-b"},
	} {
		if _, ok := errors.AsType[*NameError](a.SendMsg(t.Context(), &m)); !ok {
			t.Errorf("%+v is sent", m)
		}
	}
	for _, m := range []Message{{To: "b", Mode: 99}, {To: "b", Mode: Acked, Ack: 9}} {
		if err := a.SendMsg(t.Context(), &m); !errors.Is(err, ErrConfig) {
			t.Errorf("%+v: %v", m, err)
		}
	}
}

// TestTypes: a Type goes along with every kind of message, whatever others came
// before from the same sender.
func TestTypes(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	types := []string{"", "A", "A", "", "Zz09", strings.Repeat("x", MaxType), "A"}
	for _, typ := range types {
		mustSendMsg(t, ctx, a, &Message{To: "b", Type: typ, Mode: Fast})
		mustSendMsg(t, ctx, a, &Message{To: Everyone, Type: typ, Mode: Fast})
	}
	for i := range 2 * len(types) {
		if m := receive(t, b); m.Type != types[i/2] || m.Mode != Fast {
			t.Errorf("message %d is %+v, want type %q", i, m, types[i/2])
		}
	}
	go func() {
		m := receive(t, b)
		if err := m.ReplyMsg(ctx, &Message{Type: m.Type + "2", Data: m.Data}); err != nil {
			t.Errorf("ReplyMsg: %v", err)
		}
	}()
	if m, err := a.RequestMsg(ctx, &Message{To: "b", ID: 5, Type: "Q", Data: []byte("d")}); err != nil || m.Type != "Q2" || m.ID != 5 || string(m.Data) != "d" {
		t.Errorf("answer %+v, %v", m, err)
	}
}

// If the refusal of a message cannot be sent, its sender must not get an acknowledgement instead.
func TestUnsentRefusalIsNotAcknowledged(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startNode(t, s.Connect(), "a", nil, nil)
		b, l := startLinked(t, s, "b", nil)
		call := a.transport.outcomes.calls.Open(1, "b", "")
		m := Message{From: "a", To: "b", ID: 1}
		m.setReplyState(a.transport.nonce, &replyState{replier: &b.transport.replier, kind: wire.KindAccept, id: 1, secret: call.Secret})
		l.Sever()
		connected(b, false)
		b.transport.inbound.notifySenders(nil, []Message{m})
		synctest.Wait()
		l.Heal()
		connected(b, true)
		b.transport.inbound.notifySenders([]Message{m}, nil) // as what follows in the same batch
		synctest.Wait()
		natstest.Check(t, errors.Join(b.transport.nc.Flush(), a.transport.nc.Flush()))
		select {
		case answer := <-call.Result:
			t.Errorf("the sender is told %q", answer.Kind)
		default:
		}
	})
}
