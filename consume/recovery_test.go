package consume

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The next owner works through a backlog in one partition with few writes of its cursor: hardly any if no message can be
// skipped soon, and otherwise one for many workers.
func TestBacklogAfterCrash(t *testing.T) {
	natstest.Long(t)
	for _, tt := range []struct{ attempts, maxWrites int }{{0, 5}, {3, 60}, {4, 5}} {
		natstest.RunBubble(t, fmt.Sprint("attempts=", tt.attempts), func(t *testing.T, s *natstest.Server) {
			b, cfg := newFixture(t, s), Config{Attempts: tt.attempts, Backoff: 4 * time.Second} // one failure before the crash
			for range 3 {
				b.send(keysOfOnePartition(100)...)
			}
			a := b.join("a", cfg, func(context.Context, *Message) error { return errors.New("503") })
			time.Sleep(2500 * time.Millisecond)
			a.link.Cut()
			defer a.link.Heal()
			var writes atomic.Int32
			natstest.Subscribe(t, b.js.Conn(), "$KV.*.d.g."+consumerecord.CursorName(7), func(*nats.Msg) { writes.Add(1) })
			link := s.Link()
			link.Delay(5 * time.Millisecond)
			cfg.Stream, cfg.Group, cfg.KeyToken = "ORDERS", "g", 2
			c := natstest.Must(Join(natstest.Within(t, time.Minute), b.nodeOn(link, "b"), cfg))(t)
			ctx, stop := context.WithCancel(t.Context())
			done := natstest.Go(func() error { return c.Handle(ctx, b.record) })
			defer func() { stop(); <-done }()
			b.await(b.sent)
			if got := int(writes.Load()); got > tt.maxWrites {
				t.Errorf("%d messages took %d writes of their cursor, want at most %d", b.sent, got, tt.maxWrites)
			}
		})
	}
}

// Without Attempts, a message that crashes its process is never skipped. Operators see it after it has done so three times.
func TestCrashingMessageIsShown(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 10)
		for i := range 4 {
			b.runUntilCrash(natstest.Within(t, time.Minute), fmt.Sprint("m", i), Config{}, func(m *Message) bool { return m.Key == "3" })
		}
		for _, k := range b.lag(&testMember{node: b.node("operator")}).Stuck {
			if k.Key == "3" && k.Crashes >= 2 {
				return
			}
		}
		t.Error("ReadLag does not show the message")
	})
}

// Without Attempts, a crash loop costs few writes, and still shows a message deep in the backlog.
func TestBacklogInACrashLoop(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const crashing = 200
		key := keysOfOnePartition(1)[0]
		for range crashing + 10 {
			b.send(key)
		}
		var writes atomic.Int32
		natstest.Subscribe(t, b.js.Conn(), "$KV.*.d.g."+consumerecord.CursorName(7), func(*nats.Msg) { writes.Add(1) })

		// The first two crashes have another cause, and start the tracking.
		for i, seq := range []uint64{2, 4, crashing, crashing, crashing} {
			b.runUntilCrash(natstest.Within(t, time.Minute), fmt.Sprint("m", i), Config{}, func(m *Message) bool { return m.Sequence == seq })
		}

		if got := writes.Load(); got > crashing {
			t.Errorf("%d messages took %d writes, want at most one each", crashing, got)
		}
		stuck := b.lag(&testMember{node: b.node("operator")}).Stuck
		if len(stuck) != 1 || stuck[0].Sequence != crashing {
			t.Errorf("ReadLag shows %+v, want the message %d", stuck, crashing)
		}
	})
}

// With an output, a saved cursor stops at the last commit, so batches would not advance it.
func TestCrashLoopWithAnOutputNamesItsCause(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const crashing = 100
		key := keysOfOnePartition(1)[0]
		for range crashing + 10 {
			b.send(key)
		}
		cfg, _ := b.billing("atomic")
		for i := range 5 {
			w := b.member(fmt.Sprint("m", i), cfg)
			ctx, die := context.WithTimeout(t.Context(), time.Minute)
			w.Handle(ctx, func(ctx context.Context, m *Message) error {
				time.Sleep(time.Millisecond) // so a batch takes less time than a commit
				if m.Sequence == crashing {
					w.link.Sever()
					die()
				}
				m.Publish("bills.of."+m.Key, nil)
				return ctx.Err()
			})
			die()
			w.node.Leave(natstest.Within(t, time.Second))
		}

		stuck := b.lag(&testMember{node: b.node("operator")}).Stuck
		if len(stuck) != 1 || stuck[0].Sequence != crashing {
			t.Errorf("ReadLag shows %+v, want the message %d", stuck, crashing)
		}
	})
}

// However many keys are stuck, they take at most a quarter of a bucket with a size limit. All are handled after the outage.
func TestStuckKeysLeaveRoomInBucket(t *testing.T) {
	natstest.Slow(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const bucketBytes = 1 << 20
		first := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "first", Conn: b.s.Connect(), BucketBytes: bucketBytes}))(t)
		defer first.Leave(natstest.Within(t, time.Hour))
		var down atomic.Bool
		down.Store(true)
		b.publish(1500, 1500)
		a := b.join("a", Config{Backoff: 5 * time.Second}, func(ctx context.Context, m *Message) error {
			if down.Load() {
				return errors.New(strings.Repeat("no ", 100))
			}
			return b.record(ctx, m)
		})
		time.Sleep(3 * time.Second)
		info, _, err := a.bucket.Inspect(t.Context())
		natstest.Check(t, err)
		if info.State.Bytes > bucketBytes/4 {
			t.Errorf("%d of the bucket's %d bytes are used", info.State.Bytes, bucketBytes)
		}
		down.Store(false)
		b.await(b.sent)
	})
}

// Stuck keys do not inflate the commits of other keys. Whoever resumes from such a commit still knows every stuck key.
func TestStuckKeysDoNotInflateOutput(t *testing.T) {
	natstest.Slow(t)
	for _, end := range []string{"crash", "stop", "crash, and the base expires"} {
		natstest.RunBubble(t, end, func(t *testing.T, s *natstest.Server) {
			b, keys := newFixture(t, s), keysOfOnePartition(41)
			healthy, stuck := keys[0], keys[1:]
			cfg, bill := b.billing("atomic")
			cfg.Backoff, cfg.MaxBackoff = time.Second, time.Second
			var down atomic.Bool
			h := failKeysWhile(bill, &down, stuck...)
			a := b.join("a", cfg, h)
			out := natstest.Stream(t, b.js, "BILLS")
			lastCursor := func() *jetstream.RawStreamMsg {
				return natstest.Must(out.GetLastMsgForSubject(t.Context(), "bills.progress.7"))(t)
			}
			commit := func(keys ...string) *jetstream.RawStreamMsg {
				b.send(keys...)
				time.Sleep(2 * time.Second)
				return lastCursor()
			}

			// Send between two checkpoints. One that saw only some of the stuck keys would become the
			// base, and a full cursor would soon be cheaper than deltas on it.
			time.Sleep(DefaultSaveEvery / 2)
			calm := commit(healthy)
			base := commit(append(stuck, healthy)...)
			if got := commit(stuck[0], healthy); len(got.Data) > 2*len(calm.Data) {
				t.Errorf("a cursor has %d bytes, and %d without stuck keys", len(got.Data), len(calm.Data))
			}
			if before := lastCursor(); commit("other").Sequence != before.Sequence {
				t.Error("a message of another partition has caused a commit for the stuck keys")
			}
			if end == "stop" {
				a.stop()
			} else {
				a.link.Cut()
				defer a.link.Heal()
			}
			bills := b.sent
			if end == "crash, and the base expires" {
				natstest.Check(t, out.Purge(t.Context(), jetstream.WithPurgeSequence(base.Sequence+1)))
				bills -= 2
			}
			next := b.join("b", cfg, bill)
			b.await(b.sent)
			b.checkBills(bills)
			next.stop()
		})
	}
}
