package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func (b *fixture) stream(name, subject string) jetstream.Stream {
	b.t.Helper()
	return natstest.Must(b.js.CreateOrUpdateStream(natstest.Within(b.t, time.Minute), jetstream.StreamConfig{Name: name, Subjects: []string{subject}}))(b.t)
}

// Messages 1 and 2 fail, and 3 hangs. Status shows them. One is deleted, and the others are skipped and become dead letters.
// Their keys go on. A skipped message comes back on request.
func TestUnblockStuckKeys(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		dead := b.stream("DEAD", "dead.>")
		var fixed, back atomic.Bool
		a := b.join("a", Config{DeadLetter: "DEAD", Output: b.bills(nil)}, func(ctx context.Context, m *Message) error {
			switch {
			case fixed.Load():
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
		fixed.Store(true)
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

func (b *fixture) checkStatus(ok func(status.Stream) bool) {
	b.t.Helper()
	f := natstest.Must(status.Read(natstest.Within(b.t, time.Minute), status.Config{Cluster: "c", Conn: b.js.Conn()}))(b.t)
	if len(f.Streams) != 1 || !ok(f.Streams[0]) || !slices.ContainsFunc(f.Problems, func(p status.Problem) bool { return p.Group == "g" }) {
		b.t.Errorf("status has %+v, with the problems %+v", f.Streams, f.Problems)
	}
}

// A message is not skipped while its dead letter cannot be stored. A request waits for a member.
func TestSkipWaitsForDeadLetter(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.stream("DEAD", "dead.*")
		cfg := Config{DeadLetter: "DEAD", Attempts: 1}
		var calls atomic.Int32
		h := func(ctx context.Context, m *Message) error {
			if calls.Add(1); m.Sequence == 1 {
				return errors.New("no")
			}
			return b.record(ctx, m)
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

// A lazyError error calls the program when somebody reads its text.
type lazyError func() string

func (a lazyError) Error() string { return a() }

// A message whose handler fails is retried and holds up those behind it. After Attempts it is
// skipped, and that is told. The text of the handler's error is read while no lock is held.
func TestMessageIsSkippedAfterItsAttempts(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(20, 2)
		var self atomic.Pointer[testMember]
		fail := lazyError(func() string {
			if a := self.Load(); a != nil {
				a.Stats()
			}
			return "printer on fire"
		})
		skipped := make(chan string, 10)
		tried := 0
		a := b.join("a", Config{Attempts: 4, OnSkip: func(m *Message, err error) { skipped <- fmt.Sprint(m.Sequence, m.Attempt, err) }},
			func(ctx context.Context, m *Message) error {
				switch m.Sequence {
				case 5:
					return fail
				case 8:
					if tried++; tried < 3 {
						return fail
					}
				}
				return b.record(ctx, m)
			})
		self.Store(a)
		b.await(19)
		if got, want := <-skipped, "5 4 printer on fire"; got != want {
			t.Errorf("skipped %s, want %s", got, want)
		}
		if got, want := a.Stats(), (Stats{Handled: 20, Failures: 6, Skipped: 1}); got != want {
			t.Errorf("Stats = %+v, want %+v", got, want)
		}
	})
}
