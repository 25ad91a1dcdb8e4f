package consume

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Two members begin a group at once, and a message comes between their looks at the stream. The one whose record comes
// too late takes the start of the other.
func TestConcurrentFirstMembersAgreeOnStart(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		link := b.s.Link()
		link.Delay(10 * time.Millisecond)
		member := func(n *fabric.Node) *groupSetup {
			c := newConsumer(t.Context(), n, nil, Config{Group: "g", Start: Start{New: true}, Logger: logTo(t, "a")})
			return &groupSetup{cfg: c.cfg, bucket: c.bucket, output: c.output}
		}
		early, late := member(b.node("a")), member(b.nodeOn(link, "b"))
		time.AfterFunc(25*time.Millisecond, func() { early.loadOrCreateStart(t.Context(), &jetstream.StreamInfo{}, nil) })
		if got, err := late.loadOrCreateStart(t.Context(), &jetstream.StreamInfo{State: jetstream.StreamState{LastSeq: 1}}, nil); got.Seq != 0 || err != nil {
			t.Errorf("the later member begins after %d, %v, want after 0", got.Seq, err)
		}
	})
}

// A new group begins where Start says, and within 0.2 s. Later members begin where the group is. The node has only the
// program's connection, as in a unit test.
func TestNewGroupBeginsAtStart(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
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
