package fabric_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// forward sends a copy of m on as a durable message, twice, as after a timeout.
func forward(t *testing.T, relay *fabric.Node, to fabric.PID, m fabric.Message) {
	t.Helper()
	m.To = to
	m.Mode = fabric.Durable
	m.Topic = ""
	for range 2 {
		mustSendMsg(t, t.Context(), relay, &m)
	}
}

// In each row the relay gets equal messages with equal IDs from two senders.
func TestForwardedMessageIsADuplicateOnlyOfItself(t *testing.T) {
	natstest.Medium(t)
	type source func(t *testing.T, relay *fabric.Node, senders []*fabric.Node) []*fabric.Message
	sentAs := func(m fabric.Message) source {
		return func(t *testing.T, relay *fabric.Node, senders []*fabric.Node) (got []*fabric.Message) {
			for _, n := range senders {
				mustSendMsg(t, t.Context(), n, &m)
				got = append(got, receiveMail(t, relay))
			}
			return got
		}
	}
	durable := sentAs(fabric.Message{To: "relay", Mode: fabric.Durable})

	for name, receive := range map[string]source{
		"Fast":      sentAs(fabric.Message{To: "relay"}),
		"broadcast": sentAs(fabric.Message{To: fabric.Everyone}),
		"Acked":     sentAs(fabric.Message{To: "relay", Mode: fabric.Acked}),
		"Reliable":  sentAs(fabric.Message{To: "relay", Mode: fabric.Reliable}),
		"large":     sentAs(fabric.Message{To: "relay", Data: make([]byte, 300<<10)}),
		"Durable":   durable,
		"dead letter": func(t *testing.T, relay *fabric.Node, senders []*fabric.Node) (got []*fabric.Message) {
			for _, m := range durable(t, relay, senders) {
				done(t, m, errors.New("failed"))
			}
			time.Sleep(time.Second)
			for range 2 { // reading a dead letter again makes no other message of it
				for d, err := range relay.DeadLetters(t.Context()) {
					natstest.Check(t, err)
					got = append(got, d.Message)
				}
			}
			return got
		},
		"reply": func(t *testing.T, relay *fabric.Node, senders []*fabric.Node) (got []*fabric.Message) {
			for _, n := range senders {
				got = append(got, natstest.Must(relay.RequestMsg(t.Context(), &fabric.Message{To: n.PID(), ID: 1}))(t))
			}
			return got
		},
		"reply to Gather": func(t *testing.T, relay *fabric.Node, _ []*fabric.Node) (got []*fabric.Message) {
			for m, err := range relay.Gather(t.Context(), fabric.Query{}, nil) {
				natstest.Check(t, err)
				got = append(got, m)
			}
			return got
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			relay := join(t, s, "relay", mailbox, func(c *fabric.Config) { c.Mailbox.Attempts = 1 })
			senders := []*fabric.Node{join(t, s, "a"), join(t, s, "b")}
			for _, n := range senders {
				go n.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) { return []byte("reply"), nil })
			}
			await(t, relay, "a", "b", "relay")

			for _, m := range receive(t, relay, senders) {
				forward(t, relay, "second", *m)
			}
			if got := waitingMail(t, relay, "second"); got != 2 {
				t.Fatalf("after one hop, %d messages are stored, want 2", got)
			}

			// Now they have the same sender too.
			second := join(t, s, "second", mailbox)
			for range 2 {
				forward(t, second, "last", *receiveMail(t, second))
			}
			if got := waitingMail(t, relay, "last"); got != 2 {
				t.Errorf("after two hops, %d messages are stored, want 2", got)
			}
		})
	}
}

func TestRedeliveredMessageIsForwardedOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		relay := join(t, s, "relay", mailbox)
		mustSendMail(t, relay, "relay", "order")
		for range 2 {
			m := receiveMail(t, relay)
			m.Data = []byte("invoice")
			forward(t, relay, "last", *m)
			done(t, m, errors.New("failed"))
		}
		if got := waitingMail(t, relay, "last"); got != 1 {
			t.Errorf("%d messages are stored, want 1", got)
		}
	})
}

func TestAllPartsOfAForwardedMessageAreStored(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		relay := join(t, s, "relay", mailbox)
		mustSendMail(t, relay, "relay", "abc")
		m := receiveMail(t, relay)
		for _, b := range m.Data {
			part := *m
			part.Data = []byte{b}
			forward(t, relay, "last", part)
		}
		if got := waitingMail(t, relay, "last"); got != 3 {
			t.Errorf("%d messages are stored, want 3", got)
		}
	})
}

func TestChangedIDOfAForwardedMessageIsChosen(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		relay := join(t, s, "relay", mailbox)
		for _, pid := range []string{"a", "b"} {
			mustSendMail(t, join(t, s, pid), "relay", "order")
			m := receiveMail(t, relay)
			m.ID += 1 << 32
			forward(t, relay, "last", *m)
		}
		if got := waitingMail(t, relay, "last"); got != 1 {
			t.Errorf("%d messages are stored, want 1", got)
		}
	})
}

// The first sender retries with the same ID, and the relay changes the data in place.
func TestRetriedMessageIsForwardedOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, relay := join(t, s, "a"), join(t, s, "relay")
		go relay.Handle(t.Context(), 1, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			m.Data[0]++
			m.To = fabric.PID(m.Type)
			m.Mode = fabric.Durable
			return nil, relay.SendMsg(ctx, m)
		})

		for name, tt := range map[string]struct {
			from    *fabric.Node
			to      fabric.PID
			size    int
			request bool
		}{
			"small":     {from: a, to: "relay", size: 1},
			"large":     {from: a, to: "relay", size: 300 << 10},
			"broadcast": {from: a, to: fabric.Everyone, size: 1},
			"own":       {from: relay, to: "relay", size: 1},
			"request":   {from: a, to: "relay", size: 1, request: true},
		} {
			for _, size := range []int{tt.size, tt.size, tt.size + 1} { // the last is no retry
				m := &fabric.Message{To: tt.to, ID: 900, Type: name, Data: make([]byte, size)}
				if tt.request {
					natstest.Must(tt.from.RequestMsg(t.Context(), m))(t)
					continue
				}
				m.Mode = fabric.Acked
				m.Ack = fabric.Handled
				mustSendMsg(t, t.Context(), tt.from, m)
			}
			if got := waitingMail(t, relay, fabric.PID(name)); got != 2 {
				t.Errorf("%s: %d messages are stored, want 2", name, got)
			}
		}
	})
}

// After Done, later batches reuse the memory of a message's batch. That must not change which
// message it is, or it would be stored twice, or be taken for another sender's and dropped.
func TestMailKeepsItsIdentityAfterDone(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, relay := join(t, s, writer), join(t, s, "b", mailbox)
		var kept []*fabric.Message
		for range 8 { // a sync.Pool does not reuse every item
			texts := numbers(3)
			storeMailFrame(t, s, a, "b", texts...)
			skipFirst(t, relay)
			for range texts {
				m := receiveMail(t, relay)
				forward(t, relay, "last", *m)
				done(t, m, nil)
				kept = append(kept, m)
			}
		}

		for _, m := range kept {
			forward(t, relay, "last", *m)
		}
		if got := waitingMail(t, relay, "last"); got != len(kept) {
			t.Errorf("%d messages are stored, want %d", got, len(kept))
		}
	})
}
