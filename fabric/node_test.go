package fabric_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func join(t *testing.T, s *natstest.Server, pid string, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	n, _ := joinLink(t, s, pid, tune...)
	return n
}

func joinLink(t *testing.T, s *natstest.Server, pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link) {
	t.Helper()
	l := s.Link()
	cfg := fabric.Config{Cluster: "c", PID: fabric.PID(pid), NATS: l.Options(), Logger: natstest.Logger(t, pid)}
	for _, f := range tune {
		f(&cfg)
	}
	n, err := fabric.Join(within(t, time.Minute), cfg)
	if err != nil {
		t.Fatalf("join as %s: %v", pid, err)
	}
	t.Cleanup(func() {
		if err := n.Leave(within(t, time.Second)); err != nil {
			t.Logf("leave %s: %v", pid, err) // a link that is still cut
		}
	})
	return n, l
}

var within = natstest.Within

var mustSend, mustFast, mustSendMsg, mustFlush, mustOpen = fabric.MustSend, fabric.MustFast, fabric.MustSendMsg, fabric.MustFlush, fabric.MustOpen

// joinTwo joins a, over a link that can be cut, and b, which tuneB changes. It returns when a sees b.
func joinTwo(t *testing.T, s *natstest.Server, tuneB ...func(*fabric.Config)) (a *fabric.Node, la *natstest.Link, b *fabric.Node) {
	t.Helper()
	a, la = joinLink(t, s, "a")
	b = join(t, s, "b", tuneB...)
	await(t, a, "a", "b")
	return a, la, b
}

// await waits until n's view has exactly the PIDs.
func await(t *testing.T, n *fabric.Node, pids ...fabric.PID) {
	t.Helper()
	ctx := within(t, time.Minute)
	for range n.Changes(ctx) {
		if same(n.View(), pids) {
			return
		}
	}
	t.Fatalf("view of %s is %v, want %v", n.PID(), n.View(), pids)
}

func same(v fabric.View, pids []fabric.PID) bool {
	return slices.EqualFunc(v.Members, pids, func(m fabric.Member, pid fabric.PID) bool { return m.PID == pid })
}

func TestLeaveIsSeenAtOnceAndCrashAfterTheLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b := join(t, s, "b")
		c, link := joinLink(t, s, "c")
		await(t, a, "a", "b", "c")
		kinds := make(chan fabric.Change, 100)
		go func() {
			for ch, err := range a.Changes(t.Context()) {
				if err != nil {
					break
				}
				kinds <- ch
			}
			close(kinds)
		}()
		for range 4 {
			<-kinds // three joins and the end of them
		}
		began := time.Now()
		leave(t, b)
		if ch := <-kinds; ch.Kind != fabric.Left || ch.Member.PID != "b" || time.Since(began) > 100*time.Millisecond {
			t.Errorf("after the leave: %v of %s, %v late", ch.Kind, ch.Member.PID, time.Since(began))
		}
		inc, events := c.Incarnation(), collectEvents(t, c)
		link.Cut()
		began = time.Now()
		ch := <-kinds
		if took := time.Since(began); ch.Kind != fabric.Failed || ch.Member.PID != "c" || took > 5500*time.Millisecond {
			t.Errorf("after the crash: %v of %s, after %v", ch.Kind, ch.Member.PID, took)
		}
		link.Heal()
		if ch := <-kinds; ch.Kind != fabric.Joined || ch.Member.PID != "c" || ch.Member.Incarnation == 0 {
			t.Errorf("after the return: %v of %s", ch.Kind, ch.Member.PID)
		}
		if e := expect(t, events, fabric.Rejoined); e.Incarnation <= inc {
			t.Errorf("rejoined as incarnation %d, was %d", e.Incarnation, inc)
		}
		await(t, c, "a", "c")
		leave(t, a)
	})
}

// joinMany joins count members, each over a link that can be cut. Their PIDs are prefix and a number.
func joinMany(t *testing.T, s *natstest.Server, prefix string, count int) (nodes []*fabric.Node, links []*natstest.Link, pids []fabric.PID) {
	t.Helper()
	for i := range count {
		n, l := joinLink(t, s, fmt.Sprint(prefix, i))
		nodes, links, pids = append(nodes, n), append(links, l), append(pids, n.PID())
	}
	return nodes, links, pids
}

func passive(c *fabric.Config) { c.Passive = true }

// accept is a handler that does nothing.
func accept(context.Context, *fabric.Message) ([]byte, error) { return nil, nil }

// TestEpoch: all messages of one life of a sender have the same Epoch, whatever way they
// come, and those of the next another.
func TestEpoch(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", mailbox)
		topic := natstest.Must(b.JoinTopic(t.Context(), "news"))(t)
		defer topic.Leave()
		seen := make(map[string]bool)
		for range 2 {
			a := join(t, s, "a")
			await(t, a, "a", "b")
			var epoch string
			for i, m := range []fabric.Message{
				{To: "b"}, {To: fabric.Everyone}, {Topic: "news"}, {To: "b", Mode: fabric.Acked},
				{To: "b", Mode: fabric.Reliable}, {To: "b", Mode: fabric.Durable}, {To: "b", Data: make([]byte, 1<<20)},
			} {
				mustSendMsg(t, t.Context(), a, &m)
				got := receiveMail(t, b)
				done(t, got, nil)
				if i == 0 {
					epoch = got.Epoch()
				}
				if got.Epoch() != epoch || epoch == "" {
					t.Errorf("message %d has epoch %q, want %q", i, got.Epoch(), epoch)
				}
			}
			if seen[epoch] {
				t.Errorf("epoch %s is of two lives", epoch)
			}
			seen[epoch] = true
			leave(t, a)
			await(t, b, "b")
		}
		mustSend(t, t.Context(), b, "b", nil)
		if own := receiveMail(t, b).Epoch(); own == "" || seen[own] {
			t.Errorf("the node's own epoch is %q", own)
		}
		nc := s.Connect()
		natstest.PublishMsg(t, nc, &nats.Msg{Subject: "fab.c.production.u.b.ext"})
		if m := receiveMail(t, b); m.From != fabric.External || m.Epoch() != "" {
			t.Errorf("from %s with epoch %q", m.From, m.Epoch())
		}
	})
}
