package consume

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func (b *bench) stream(name, subject string) jetstream.Stream {
	b.t.Helper()
	return natstest.Must(b.js.CreateOrUpdateStream(natstest.Within(b.t, time.Minute), jetstream.StreamConfig{Name: name, Subjects: []string{subject}}))(b.t)
}

// Messages 1 and 2 fail, and 3 hangs. Status shows them. One is deleted, and the others are skipped and become dead letters.
// Their keys go on. A skipped message comes back on request.
func TestWaysPast(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		dead := b.stream("DEAD", "dead.>")
		var mended, back atomic.Bool
		a := b.join("a", Config{DeadLetter: "DEAD", Output: b.bills(nil)}, func(ctx context.Context, m *Message) error {
			switch {
			case mended.Load():
				back.Store(m.Sequence == 2)
				m.Publish("bills.back", nil)
				return nil
			case m.Sequence <= 2:
				return errors.New("no\r\nway")
			case m.Sequence == 3:
				<-ctx.Done()
				return context.Cause(ctx)
			}
			m.Publish("bills.of."+m.Key, m.Data)
			return nil
		})
		b.publish(8, 4)
		time.Sleep(13 * time.Second)
		b.checkStatus(func(st status.Stream) bool {
			return st.Members == 1 && st.Behind == 6 && st.StuckKeys == 3 && st.Stuck[1].Sequence == 2 && st.Stuck[1].Attempts > 5 && st.Stuck[2].Failure == ""
		})
		natstest.Check(t, b.stream("ORDERS", "orders.>").DeleteMsg(t.Context(), 1))
		g := Config{Group: "g"}
		for seq, want := range []error{ErrNoMessage, ErrNoMessage, nil, nil, ErrNoMessage} {
			if err := SkipMessage(natstest.Within(t, 2*time.Second), a.node, g, uint64(seq)); !errors.Is(err, want) {
				t.Errorf("SkipMessage(%d) = %v, want %v", seq, err, want)
			}
		}
		m, err := dead.GetLastMsgForSubject(t.Context(), "dead.orders.1.new")
		if err != nil || string(m.Data) != "1" || m.Header.Get("Fabric-Sequence") != "2" || m.Header.Get("Fabric-Failure") != "consume: skipped on request: no  way" {
			t.Errorf("the dead letter is %+v, %v", m, err)
		}
		b.checkBills(5)
		mended.Store(true)
		natstest.Check(t, RetryMessage(natstest.Within(t, 2*time.Second), a.node, g, 2))
		time.Sleep(3 * time.Second)
		if got := a.Stats(); !back.Load() || got.Handled != 8 || got.Lost != 1 || b.lag(a).Behind != 0 {
			t.Errorf("message 2 has come back: %v; %+v, %+v", back.Load(), got, b.lag(a))
		}
		b.checkStatus(func(st status.Stream) bool {
			return st.Behind == 0 && st.StuckKeys == 0 && st.Skipped == 2 && st.LastSkip.Sequence == 3
		})
	})
}

func (b *bench) checkStatus(ok func(status.Stream) bool) {
	b.t.Helper()
	f := natstest.Must(status.Read(natstest.Within(b.t, time.Minute), status.Config{Cluster: "c", Conn: b.js.Conn()}))(b.t)
	if len(f.Streams) != 1 || !ok(f.Streams[0]) || !slices.ContainsFunc(f.Problems, func(p status.Problem) bool { return p.Group == "g" }) {
		b.t.Errorf("status has %+v, with the problems %+v", f.Streams, f.Problems)
	}
}

// A message is not skipped while its dead letter cannot be stored. A request waits for a member.
func TestDeadLetterFirst(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		b.stream("DEAD", "dead.*")
		cfg := Config{DeadLetter: "DEAD", Attempts: 1}
		var calls atomic.Int32
		h := func(ctx context.Context, m *Message) error {
			if calls.Add(1); m.Sequence == 1 {
				return errors.New("no")
			}
			return b.note(ctx, m)
		}
		a := b.join("a", cfg, h)
		b.stream("DEAD", "elsewhere")
		b.publish(3, 1)
		if time.Sleep(5 * time.Second); calls.Load() != 1 || b.lag(a).Behind != 3 {
			t.Errorf("%d calls and %+v while dead letters are refused", calls.Load(), b.lag(a))
		}
		a.stop()
		if err := SkipMessage(natstest.Within(t, time.Second), b.node("x"), Config{Group: "g"}, 2); !errors.Is(err, ErrPending) {
			t.Errorf("SkipMessage without a member = %v, want ErrPending", err)
		}
		dead := b.stream("DEAD", "dead.*")
		b.join("a", cfg, h)
		b.await(1)
		if m, err := dead.GetMsg(t.Context(), 2); err != nil || m.Subject != "dead.g" || calls.Load() != 2 {
			t.Errorf("after %d calls the second dead letter is %+v, %v", calls.Load(), m, err)
		}
	})
}

// Two members begin a group at once, and a message comes between their looks at the stream. The one whose record comes
// too late takes the start of the other.
func TestStartOfAnother(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		link := b.s.Link()
		link.Delay(10 * time.Millisecond)
		member := func(n *fabric.Node) *Consumer {
			return &Consumer{cfg: Config{Group: "g", Start: Start{New: true}}, bucket: inside.Host(n).Session.Bucket()}
		}
		early, late := member(b.node("a")), member(b.nodeOn(link, "b"))
		time.AfterFunc(25*time.Millisecond, func() { early.found(t.Context(), &jetstream.StreamInfo{}) })
		if got, err := late.found(t.Context(), &jetstream.StreamInfo{State: jetstream.StreamState{LastSeq: 1}}); got.Seq != 0 || err != nil {
			t.Errorf("the later member begins after %d, %v, want after 0", got.Seq, err)
		}
	})
}

// A new group begins where Start says, and within 0.2 s. Later members begin where the group is. The node has only the
// program's connection, as in a unit test.
func TestStart(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		b.node("raises") // TestRequestsOfAStart is about level 2
		n := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "a", Conn: b.s.Connect()}))(t)
		defer n.Leave(natstest.Within(t, time.Hour))
		b.publish(3, 1)
		time.Sleep(2 * time.Second)
		middle := time.Now()
		b.publish(2, 1)
		first := func(group string, start Start, then func()) (seq uint64) {
			c := natstest.Must(Join(t.Context(), n, Config{Stream: "ORDERS", Group: group, Start: start}))(t)
			then()
			ctx, stop := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer stop()
			c.Handle(ctx, func(ctx context.Context, m *Message) error {
				if stop(); seq == 0 {
					seq = m.Sequence
					return nil
				}
				<-ctx.Done()
				return ctx.Err()
			})
			return seq
		}
		nothing := func() {}
		var got []uint64
		got = append(got, first("new", Start{New: true}, func() {
			got = append(got, first("all", Start{}, nothing), first("since", Start{At: middle}, nothing))
			b.publish(1, 1)
		}), first("all", Start{New: true}, nothing))
		if fmt.Sprint(got) != "[1 4 6 2]" {
			t.Errorf("the groups begin at %v, want [1 4 6 2]", got)
		}
	})
}

// Messages that take seconds to arrive are handled, and the server sends each of them once.
func TestNarrowLink(t *testing.T) {
	onBench(t, func(t *testing.T, b *bench) {
		for i := range 4 {
			natstest.Must(b.js.Publish(t.Context(), fmt.Sprint("orders.", i), make([]byte, 900_000)))(t)
		}
		link := b.s.Link()
		link.Rate(300_000)
		nc := natstest.Must(nats.Connect("", nats.InProcessServer(link)))(t)
		defer nc.Close()
		js := natstest.JetStream(t, nc)
		a := b.join("a", Config{JetStream: js}, func(context.Context, *Message) error { return nil })
		if time.Sleep(15 * time.Second); a.Stats().Handled != 4 || nc.Stats().InBytes > 4_000_000 {
			t.Errorf("%+v after %d bytes, want 4 messages", a.Stats(), nc.Stats().InBytes)
		}
	})
}

// A member whose role does not let it coordinate gets nothing while it is alone in its group. It says so.
func TestIdleMember(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		newBench(t, s).node("candidate")
		n := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "a", Role: fabric.RoleMember, Conn: s.Connect()}))(t)
		defer n.Leave(natstest.Within(t, time.Hour))
		var log strings.Builder
		ctx := natstest.Within(t, 5*time.Second)
		c, err := Join(ctx, n, Config{Stream: "ORDERS", Group: "g", Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if err == nil {
			err = c.Handle(ctx, func(context.Context, *Message) error { return nil })
		}
		if !strings.Contains(log.String(), "--role candidate") {
			t.Errorf("the error is %v, and the log has %q", err, log.String())
		}
		t.Log(err)
	})
}
