package fabric

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/messaging/publish"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestPolicies: what a full inbox does with the messages that do not fit.
func TestPolicies(t *testing.T) {
	for _, tt := range []struct {
		policy Policy
		kept   []uint64 // of 1 to 5, with room for 2
		told   int
	}{
		{Block, []uint64{1, 2}, 3}, {Reject, []uint64{1, 2}, 3}, {DropNewest, []uint64{1, 2}, 0}, {DropOldest, []uint64{4, 5}, 0},
	} {
		for _, mode := range []Mode{Fast, Reliable} {
			t.Run(fmt.Sprint(tt.policy, " ", mode), func(t *testing.T) {
				s := startServer(t)
				told := make(chan Undeliverable, 10)
				a := startNode(t, connect(t, s), "a", nil, reportUndeliverableTo(told))
				b := startNode(t, connect(t, s), "b", nil, func(c *transportConfig) { c.inbox = Inbox{Messages: 2, OnFull: tt.policy} })
				ctx := deadline(t)
				for range 5 {
					mustSendMsg(t, ctx, a, &Message{To: "b", Mode: mode, Data: []byte("x")})
				}
				kept, refusals := tt.kept, tt.told
				if mode == Reliable && tt.policy == Block {
					kept, refusals = []uint64{1, 2, 3, 4, 5}, 0
				}
				arrived := func() uint64 {
					st := b.Stats()
					if tt.policy == DropOldest { // what makes room was received, too
						return st.Received
					}
					return st.Received + st.Rejected + st.Dropped
				}
				natstest.Eventually(t, "five messages", func() bool { return arrived() >= 5 })
				for _, id := range kept {
					if m := receive(t, b); m.ID != id {
						t.Errorf("received %d, want %d", m.ID, id)
					}
				}
				for range refusals {
					wantUndeliverable(t, told, ErrInboxFull)
				}
				st := b.Stats()
				if n := 5 - len(kept); tt.policy >= DropNewest && int(st.Dropped) != n || tt.policy < DropNewest && int(st.Rejected) != n {
					t.Errorf("%+v", st)
				}
				if st.Waiting != 0 {
					t.Errorf("%d wait", st.Waiting)
				}
			})
		}
	}
}

// TestDropOldestAnswers: whose request made room for others is told at once.
func TestDropOldestAnswers(t *testing.T) {
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", nil, nil)
	b := startNode(t, connect(t, s), "b", nil, func(c *transportConfig) { c.inbox = Inbox{Messages: 1, OnFull: DropOldest} })
	ctx := deadline(t)
	awaiting := natstest.Go(func() error {
		_, err := a.Request(ctx, "b", nil)
		return err
	})
	natstest.Eventually(t, "the request", func() bool { return b.Stats().Waiting > 0 })
	mustSend(t, ctx, a, "b", nil)
	if err := <-awaiting; !errors.Is(err, ErrInboxFull) {
		t.Errorf("Request = %v, want ErrInboxFull", err)
	}
	if m := receive(t, b); m.IsRequest() {
		t.Error("the request was not dropped")
	}
}

// TestLargerThanInbox: who sends what the receiver never has room for is told so, whatever the
// mode, the policy and the size.
func TestLargerThanInbox(t *testing.T) {
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", nil, nil)
	ctx := deadline(t)
	for _, policy := range []Policy{Block, Reject, DropNewest, DropOldest} {
		to := PID(fmt.Sprint("b", policy))
		b := startNode(t, connect(t, s), to, nil, func(c *transportConfig) { c.inbox = Inbox{Bytes: 1000, OnFull: policy} })
		mustSend(t, ctx, a, to, make([]byte, 1000))
		for _, n := range []*Node{a, b} {
			for _, size := range []int{1001, 2 * wire.MaxPart} {
				for _, mode := range []Mode{Fast, Acked, Reliable} {
					err := n.SendMsg(ctx, &Message{To: to, Mode: mode, Data: make([]byte, size)})
					for err == nil && ctx.Err() == nil {
						err = n.Flush(ctx) // it does not wait for the receiver
					}
					if !errors.Is(err, ErrTooLarge) {
						t.Errorf("policy %d, %d bytes, %v, from %s: %v", policy, size, mode, n.PID(), err)
					}
				}
				if _, err := n.Request(ctx, to, make([]byte, size)); !errors.Is(err, ErrTooLarge) {
					t.Errorf("policy %d, request of %d bytes: %v", policy, size, err)
				}
			}
		}
		if st := b.Stats(); st.Received != 1 || st.Rejected != 16 || st.Dropped != 0 || st.Waiting != 1 {
			t.Errorf("policy %d: %+v", policy, st)
		}
	}
}

// TestQuota: one sender cannot fill the inbox for all.
func TestQuota(t *testing.T) {
	s := startServer(t)
	b := startNode(t, connect(t, s), "b", nil, func(c *transportConfig) { c.inbox = Inbox{Messages: 10, PerSender: 3} })
	a, c := startNode(t, connect(t, s), "a", nil, nil), startNode(t, connect(t, s), "c", nil, nil)
	ctx := deadline(t)
	for i := range 5 {
		if err, full := ack(ctx, a, Message{To: "b"}), i >= 3; errors.Is(err, ErrInboxFull) != full {
			t.Errorf("message %d: %v", i, err)
		}
	}
	if err := ack(ctx, c, Message{To: "b"}); err != nil {
		t.Errorf("another sender: %v", err)
	}
	receive(t, b)
	if err := ack(ctx, a, Message{To: "b"}); err != nil {
		t.Errorf("after one was taken: %v", err)
	}
}

// TestQuotaDropOldest: a sender at its quota makes no room at the expense of others.
func TestQuotaDropOldest(t *testing.T) {
	s := startServer(t)
	b := startNode(t, connect(t, s), "b", nil, func(c *transportConfig) { c.inbox = Inbox{Messages: 3, PerSender: 2, OnFull: DropOldest} })
	a, c := startNode(t, connect(t, s), "a", nil, nil), startNode(t, connect(t, s), "c", nil, nil)
	ctx := deadline(t)
	for i, from := range []*Node{c, a, a, a, c} {
		if err, full := ack(ctx, from, Message{To: "b"}), i == 3; errors.Is(err, ErrInboxFull) != full {
			t.Errorf("message %d: %v", i, err)
		}
	}
	for _, want := range []PID{"a", "a", "c"} {
		if m := receive(t, b); m.From != want {
			t.Errorf("received one from %s, want %s", m.From, want)
		}
	}
}

// TestOffline: what is sent while the connection is down arrives in order when it is back, before what is
// sent later, within the buffer's bounds; and messages that wait for longer than their time are reported.
func TestOffline(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		told := make(chan Undeliverable, 10)
		a, l := startLinked(t, s, "a", func(c *transportConfig) {
			c.offline = Offline{TTL: time.Hour, Messages: 3}
			c.onUndeliverable = func(u Undeliverable) { told <- u }
		})
		b := startNode(t, s.Connect(), "b", nil, nil)
		l.Sever()
		connected(a, false)
		for _, ttl := range []time.Duration{time.Second, 0, 0} {
			if err := a.SendMsg(t.Context(), &Message{To: "b", TTL: ttl, Data: []byte("x")}); err != nil {
				t.Errorf("not kept: %v", err)
			}
		}
		if err := a.Send(t.Context(), "b", nil); !errors.Is(err, ErrDisconnected) {
			t.Errorf("more are kept than the bound says: %v", err)
		}
		if u := <-told; u.ID != 1 || !errors.Is(u, ErrDisconnected) {
			t.Errorf("told %v", u)
		}
		l.Heal()
		connected(a, true)
		mustSend(t, t.Context(), a, "b", nil) // before the node is told
		a.transport.outcomes.handleReconnect()
		for _, id := range []uint64{2, 3, 5} {
			if m := receive(t, b); m.ID != id {
				t.Errorf("received %d, want %d", m.ID, id)
			}
		}
	})
}

func mustDest(t *testing.T, n *Node, to PID) *publish.Dest {
	t.Helper()
	return natstest.Must(n.transport.out.To(string(to)))(t)
}
