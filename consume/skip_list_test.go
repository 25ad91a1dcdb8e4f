package consume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A retry is prepared while a message is stuck, and stored only when the message has succeeded. The message was never skipped,
// so it is not delivered again.
func TestLateRetryOfASucceededMessage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg, bill := b.billing("atomic")
		var down atomic.Bool
		a := b.join("a", cfg, failKeysWhile(bill, &down, "ada"))
		b.send("ada")
		time.Sleep(2 * time.Second)
		req := natstest.Must(prepareRequest(t.Context(), a.node, Config{Group: "g"}, 1, true))(t)
		down.Store(false)
		b.awaitAll(cfg)
		natstest.Check(t, editRequestsAsAdmin(t.Context(), a.node, "g", func(list []consumerecord.Request) ([]consumerecord.Request, error) {
			return withRequest(list, req), nil
		}))
		time.Sleep(3 * time.Second)
		b.awaitAll(cfg)
	})
}

// A retry is requested for a stuck message while no member runs. The next member handles the message once, whether it sees the
// request before that or afterwards.
func TestRetryDuringRestart(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg, bill := b.billing("atomic")
		var down atomic.Bool
		a := b.join("a", cfg, failKeysWhile(bill, &down, "ada"))
		b.send("ada", "ada")
		time.Sleep(2 * time.Second)
		a.stop()
		b.retry(&testMember{node: b.node("operator")}, 1)
		b.join("b", cfg, bill)
		time.Sleep(3 * time.Second)
		b.awaitAll(cfg)
	})
}

// Only a skipped message is redelivered, and only until it has succeeded. The group remembers this when its partitions move,
// also if the owner fails between the commit of the outputs and the write of the cursor.
func TestRetryOnlySkipped(t *testing.T) {
	natstest.Long(t)
	for _, form := range []string{"without output", "atomic", "atomic, and cursors are lost"} {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			b, crash := newFixture(t, s), form == "atomic, and cursors are lost"
			if crash {
				form = "atomic"
			}
			cfg, bill := b.billing(form)
			cfg.Attempts = 1
			var down atomic.Bool
			keys := keysOfOnePartition(3)
			h := failKeysWhile(bill, &down, keys[0], keys[1])
			w := b.join("a", cfg, h)
			b.send(keys[2])
			time.Sleep(2 * time.Second)
			heal := func() {}
			if crash {
				heal = s.Intercept("$KV.fab_c_production.d.g.cursor-7", func([]byte) []byte { return nil })
			}
			b.send(keys[0], keys[1])
			time.Sleep(2 * time.Second)
			if crash {
				w.link.Cut()
				defer w.link.Heal()
			} else {
				w.stop()
			}
			heal()
			down.Store(false)
			w = b.join("b", cfg, h)
			time.Sleep(2 * w.node.Lease())
			for _, tt := range []struct {
				seq  uint64
				want error
			}{{1, ErrNoMessage}, {2, nil}, {2, ErrNoMessage}, {3, nil}, {3, ErrNoMessage}} {
				if err := RetryMessage(natstest.Within(t, 5*time.Second), w.node, Config{Group: "g"}, tt.seq); !errors.Is(err, tt.want) {
					t.Errorf("RetryMessage(%d) = %v, want %v", tt.seq, err, tt.want)
				}
				time.Sleep(2 * time.Second)
			}
			b.awaitAll(cfg)
			w.stop()
		})
	}
}

// RetrySkipped does not report success while skipped messages remain that the group no longer lists.
func TestRetrySkippedReportsUnlisted(t *testing.T) {
	natstest.Long(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const listed, unlisted = maxListedSkips / MaxPartitions, 3
		b.partition(MaxPartitions)
		var down atomic.Bool
		a := b.join("a", Config{PartitionToken: 3, Attempts: 1}, failKeysWhile(func(context.Context, *Message) error { return nil }, &down, "0"))
		b.publish(listed+unlisted, 1)
		time.Sleep(3 * time.Second)
		down.Store(false)
		ctx, group := natstest.Within(t, time.Minute), Config{Group: "g"}
		if n, err := RetrySkipped(ctx, a.node, group); n != listed || !errors.Is(err, ErrUnlisted) {
			t.Fatalf("RetrySkipped = %d, %v, want %d and ErrUnlisted", n, err, listed)
		}
		if got := b.lag(a).UnlistedUpTo; got != unlisted {
			t.Errorf("UnlistedUpTo = %d, want %d", got, unlisted)
		}
		natstest.Check(t, RetryMessage(ctx, a.node, group, unlisted))
		if dismissed := natstest.Must(DismissWarnings(ctx, a.node, group))(t); !dismissed {
			t.Error("DismissWarnings has found nothing to dismiss")
		}
		if n, err := RetrySkipped(ctx, a.node, group); n != 0 || err != nil {
			t.Errorf("after DismissWarnings, RetrySkipped = %d, %v, want 0 and no error", n, err)
		}
	})
}

// More messages are skipped between two saves than an output cursor can list. The outputs continue,
// and the next owner knows all skips after a crash.
func TestBurstOfSkipsWithOutput(t *testing.T) {
	natstest.Long(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const skips, good = 120, 5
		out := b.bills(func(c *jetstream.StreamConfig) { c.MaxMsgSize = 1600 })
		bill := func(_ context.Context, m *Message) error {
			if m.Sequence <= skips {
				return errors.New("malformed")
			}
			m.Publish("bills.of."+m.Key, m.Data)
			return nil
		}
		b.publish(skips+good, 1)
		a := b.join("a", Config{Output: out, Attempts: 1, SaveEvery: time.Hour}, bill)
		b.checkBills(good)

		a.link.Cut()
		defer a.link.Heal()
		next := b.join("b", Config{Output: out, Attempts: 1}, bill)
		time.Sleep(3 * a.node.Lease())
		listed := natstest.Must(ListSkipped(t.Context(), next.node, Config{Group: "g"}))(t)
		if len(listed) != skips {
			t.Errorf("%d skipped messages are listed, want %d", len(listed), skips)
		}
	})
}
