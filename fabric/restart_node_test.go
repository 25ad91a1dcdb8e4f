package fabric_test

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// sendReliable sends b a Reliable message for its recorder.
func sendReliable(t *testing.T, from *fabric.Node, label string) {
	t.Helper()
	mustSendMsg(t, within(t, 10*time.Second), from, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: []byte(label)})
}

// awaitIncarnation waits until the view of n shows the current incarnation of member.
func awaitIncarnation(t *testing.T, n, member *fabric.Node) {
	t.Helper()
	shown := func(m fabric.Member) bool { return m.PID == member.PID() && m.Incarnation == member.Incarnation() }
	for range n.Changes(within(t, time.Minute)) {
		if slices.ContainsFunc(n.View().Members, shown) {
			return
		}
	}
	t.Fatalf("the view of %s is %v, want incarnation %d of %s", n.PID(), n.View(), member.Incarnation(), member.PID())
}

// A process that the sender's view shows gets what is sent to it, and nothing that was in flight to
// its predecessor.
func TestRestartedReceiver(t *testing.T) {
	natstest.Gate(t)
	// Each case ends b, to which a has a link. The PID is free afterwards, so the successor is in the
	// view before the next probe of that link can find it.
	endings := map[string]func(t *testing.T, a, b *fabric.Node, link *natstest.Link){
		"left": func(t *testing.T, _, b *fabric.Node, _ *natstest.Link) {
			leave(t, b)
		},
		"crashed with a message in flight": func(t *testing.T, a, _ *fabric.Node, link *natstest.Link) {
			link.Cut()
			sendReliable(t, a, "old")
			await(t, a, "a")
			link.Sever()
		},
		"crashed inside a large message and a stream": func(t *testing.T, a, _ *fabric.Node, link *natstest.Link) {
			stream := mustOpen(t, t.Context(), a, "b", "", -1)
			natstest.Must(stream.Write([]byte("old")))(t)
			time.Sleep(time.Second)
			link.Cut()
			natstest.Must(stream.Write(make([]byte, 1<<10)))(t)
			go a.Send(t.Context(), "b", make([]byte, 1<<20))
			await(t, a, "a")
			link.Sever()
		},
	}
	settings := func(c *fabric.Config) {
		c.Mailbox.On = true
		c.NATS = append(c.NATS, nats.NoReconnect())
	}
	for name, end := range endings {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			b, link := joinLink(t, s, "b", settings)
			atB := record(t, b)
			awaitIncarnation(t, a, b)
			for _, r := range routesToB() {
				sendReliable(t, a, "first")
				atB.take()
				end(t, a, b, link)

				b, link = joinLink(t, s, "b", settings)
				atB = record(t, b)
				awaitIncarnation(t, a, b)
				r.deliver(t, a, "new")
				if got, want := atB.take(), []string{"a: new"}; !slices.Equal(got, want) {
					t.Errorf("%v: received %q, want %q", r, got, want)
				}
			}
		})
	}
}

// A new incarnation need not be a new process. One that has only rejoined keeps its link.
func TestRejoinedReceiver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b", func(c *fabric.Config) { c.Inbox.Bytes = largeSize * 3 / 2 })
		awaitIncarnation(t, a, b)
		sendReliable(t, a, "1")
		mustFlush(t, t.Context(), a)

		// The second of these finds no memory, so it stays in flight without any progress.
		for _, label := range []string{"2\n", "3\n"} {
			sendReliable(t, a, label+string(make([]byte, largeSize)))
		}
		link.Cut()
		await(t, a, "a")
		link.Heal()
		await(t, a, "a", "b")
		sendReliable(t, a, "4")

		if got, want := record(t, b).take(), []string{"a: 1", "a: 2", "a: 3", "a: 4"}; !slices.Equal(got, want) {
			t.Errorf("received %q, want %q", got, want)
		}
	})
}

// A guest is in no view, so only its own message shows that it has restarted.
func TestAnswerToRestartedGuest(t *testing.T) {
	guest := func(c *fabric.Config) { c.Guest = true }
	send := func(m fabric.Message) func(context.Context, *fabric.Node) error {
		return func(ctx context.Context, b *fabric.Node) error { return b.SendMsg(ctx, &m) }
	}
	greetings := map[string]func(context.Context, *fabric.Node) error{
		"fast":      send(fabric.Message{To: "a"}),
		"broadcast": send(fabric.Message{To: fabric.Everyone}),
		"acked":     send(fabric.Message{To: "a", Mode: fabric.Acked}),
		"reliable":  send(fabric.Message{To: "a", Mode: fabric.Reliable}),
		"durable":   send(fabric.Message{To: "a", Mode: fabric.Durable}),
		"stream": func(ctx context.Context, b *fabric.Node) error {
			stream, err := b.OpenStream(ctx, "a", "", 0)
			if err != nil {
				return err
			}
			return stream.Close()
		},
	}
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", mailbox)
		atA := record(t, a)
		for name, greet := range greetings {
			for _, inFlight := range []bool{false, true} {
				b, link := joinLink(t, s, "b", guest)
				atB := record(t, b)
				natstest.Check(t, greet(t.Context(), b))
				natstest.Eventually(t, "the greeting", atA.hasReceived)
				sendReliable(t, a, "welcome")
				if got, want := atB.take(), []string{"a: welcome"}; !slices.Equal(got, want) {
					t.Errorf("%s greeting: received %q, want %q", name, got, want)
				}

				atA.take()
				if inFlight {
					crashAndAwaitDisconnect(b, link)
					sendReliable(t, a, "old")
				} else {
					leave(t, b)
				}
			}
		}
	})
}

// A client with a fixed PID is a new node each time, also while a member holds that PID.
func TestLargeReplyToRestartedClient(t *testing.T) {
	for _, pid := range []string{"client", "b"} {
		natstest.RunBubble(t, pid, func(t *testing.T, s *natstest.Server) {
			record(t, join(t, s, "b"))
			for run := range 3 {
				client := join(t, s, pid, passive)
				if err := requestFromB(t.Context(), client, make([]byte, largeSize)); err != nil {
					t.Errorf("run %d: %v", run, err)
				}
				leave(t, client)
			}
		})
	}
}

// A command with the requester's PID sees the probes for its replies, and refuses their link.
func TestLargeReplyBesideACommand(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link, b := joinTwo(t, s)
		data := bytes.Repeat([]byte("x"), 30*largeSize) // more than one window
		go b.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) { return data, nil })
		natstest.Must(a.Request(t.Context(), "b", nil))(t)
		time.Sleep(time.Second)

		join(t, s, "a", passive)
		link.Delay(300 * time.Millisecond) // so that b sends a probe
		reply := natstest.Must(a.Request(t.Context(), "b", nil))(t)
		if !bytes.Equal(reply.Data, data) {
			t.Errorf("got a reply of %d bytes, want the %d that were sent", len(reply.Data), len(data))
		}
	})
}
