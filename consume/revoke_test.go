package consume

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A partition moves while a handler runs. Then the former owner's lease expires, and resumes with the same incarnation. The
// next owner must still learn that the handler has returned, also if the former owner has left the group meanwhile.
func TestStragglerAfterLeaseResumes(t *testing.T) {
	natstest.Medium(t)
	for _, leaves := range []bool{false, true} {
		withFixture(t, func(t *testing.T, b *fixture) {
			h, release := blockAt(func(context.Context, *Message) error { return ErrLost }, func(*Message) bool { return true })
			a := b.join("a", Config{}, h)
			defer release()
			b.send("ada")
			time.Sleep(time.Second)
			natstest.Check(t, a.group.SetReady(t.Context(), false))
			time.Sleep(time.Second)
			before := a.node.Incarnation()
			a.link.Cut() // no other node runs, so nobody ends the incarnation
			time.Sleep(2 * a.node.Lease())
			if leaves {
				a.cancel(context.Canceled)
			}
			release()
			time.Sleep(3 * a.node.Lease())
			a.link.Heal()
			natstest.Eventually(t, "the lease", func() bool { return a.node.Incarnation() != 0 })
			if got := a.node.Incarnation(); got != before {
				t.Fatalf("the incarnation is %d, want %d as before", got, before)
			}
			b.join("b", Config{}, nil)
			b.await(1)
		})
	}
}

// A member loses its lease, and gets its partitions back while OnRevoke still waits for a handler. It must not store the
// progress from before the loss under its new token.
func TestOldCursorNotStoredUnderNewToken(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		var blocked atomic.Bool
		h, release := blockAt(b.record, func(m *Message) bool { return m.Key == "slow" && !blocked.Swap(true) })
		a := b.join("a", Config{}, h)
		defer release()
		b.send("slow")
		time.Sleep(2 * time.Second)
		a.link.Cut()
		b.publish(200, 200)
		next := b.join("b", Config{}, nil)
		b.await(201)
		a.link.Heal()
		natstest.Eventually(t, "the lease", func() bool { return a.node.LeaseLeft() > 0 })
		next.stop()
		time.Sleep(4 * time.Second)
		release()
		b.send("later")
		b.await(202)
		time.Sleep(2 * time.Second)
		if a.stop(); b.repeats != 1 {
			t.Errorf("%d messages were handled twice, want only the slow one", b.repeats)
		}
	})
}

// The connection breaks while a member stores the cursor that names its hanging handler. The member retries the write, so
// that the other keys can move.
func TestRevokeRetriesCursorWrite(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var broken atomic.Bool
		link := b.s.Link()
		tapped := link.Tap(func(data []byte) {
			if bytes.Contains(data, []byte(`"at":{"pid"`)) && !broken.Swap(true) {
				link.Kill()
			}
		})
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
			Cluster: "c", PID: "a", NATS: append(natstest.FastOptions(), nats.InProcessServer(tapped)),
		}))(t)
		defer node.Leave(natstest.Within(t, time.Hour))
		b.node("raises")
		a := natstest.Must(Join(t.Context(), node, Config{Stream: "ORDERS", Group: "g", KeyToken: 2, Logger: logTo(t, "a")}))(t)
		h, release := blockAt(b.record, func(m *Message) bool { return m.Key == "hangs" })
		ctx, stop := context.WithCancel(t.Context())
		done := natstest.Go(func() error { return a.Handle(ctx, h) })
		defer func() { release(); stop(); <-done }()
		b.send("hangs")
		time.Sleep(time.Second)
		natstest.Check(t, a.group.SetReady(t.Context(), false))
		b.join("b", Config{}, nil)
		b.publish(100, 100)
		if b.await(100); !broken.Load() {
			t.Error("the connection did not break")
		}
	})
}

// When a member is cut off, the contexts of its handlers end before another has its partitions.
// Nothing is lost; what was handled since the last save is handled again.
func TestHandlersAreCanceledBeforeTakeover(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		ended := make(chan time.Time, 1)
		a := b.join("a", Config{}, func(ctx context.Context, m *Message) error {
			if string(m.Data) == "30" {
				<-ctx.Done()
				ended <- time.Now()
				if cause := context.Cause(ctx); cause != ErrLost {
					t.Errorf("the context ended because of %v", cause)
				}
				return ctx.Err()
			}
			return b.record(ctx, m)
		})
		b.publish(100, 10)
		b.await(93) // key 0 waits
		took := make(chan time.Time, 1)
		a.link.Cut()
		b.join("b", Config{}, func(ctx context.Context, m *Message) error {
			if string(m.Data) == "30" {
				took <- time.Now()
			}
			return b.record(ctx, m)
		})
		b.await(100)
		if end, begin := <-ended, <-took; !end.Before(begin) {
			t.Errorf("another handles the message %v before the first was told to stop", end.Sub(begin))
		}
		a.link.Heal()
		b.publish(100, 10)
		b.await(200)
		a.stop()
		b.publish(100, 10)
		b.await(300)
	})
}
