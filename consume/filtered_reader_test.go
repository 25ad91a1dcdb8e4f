package consume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// partition gives ORDERS a transform that stores orders.KEY.new as orders.KEY.PARTITION.new.
func (b *fixture) partition(n int) {
	b.t.Helper()
	natstest.UpdateStream(b.t, b.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*.>"}, SubjectTransform: &jetstream.SubjectTransformConfig{
		Source: "orders.*.>", Destination: fmt.Sprintf("orders.{{wildcard(1)}}.{{partition(%d,1)}}.>", n),
	}})
}

func (b *fixture) publishTo(subjects ...string) {
	b.t.Helper()
	for _, subject := range subjects {
		natstest.Must(b.js.Publish(b.t.Context(), subject, []byte("-1")))(b.t)
	}
}

// Each member receives only its own partitions. While members come and go, every message is handled once, in order, and has one
// output.
func TestPartitionedStream(t *testing.T) {
	natstest.Long(t)
	for _, partitions := range []int{1, 7, 100} {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				b.partition(partitions)
				cfg, bill := b.billing("atomic")
				cfg.PartitionToken = 3
				b.publish(50, 40)
				members := []*testMember{b.join("a", cfg, bill)}
				for _, pid := range []string{"b", "c"} {
					members = append(members, b.join(pid, cfg, bill))
					b.publish(50, 40)
				}
				b.awaitAll(cfg)
				time.Sleep(5 * time.Second)
				received := func() (bytes uint64) {
					for _, m := range members {
						bytes += m.js.Conn().Stats().InBytes
					}
					return bytes
				}
				before := received()
				const count, size = 30, 50_000
				for i := range count {
					natstest.Must(b.js.Publish(t.Context(), fmt.Sprintf("orders.large%d.new", i), fmt.Appendf(nil, "%-*d", size, b.sent)))(t)
					b.sent++
				}
				b.await(b.sent)
				if got := float64(received()-before) / (count * size); got > 1.1 {
					t.Errorf("the members have received %.2f times the data, want about 1", got)
				}
				members[0].stop()
				b.publish(50, 40)
				b.awaitAll(cfg)
				time.Sleep(3 * time.Second)
				if got := members[1].Stats(); got.Lost+got.PossiblyLost+got.InvalidPartition > 0 || b.lag(members[1]).Behind > 0 {
					t.Errorf("Stats = %+v and lag = %+v, want no loss and no lag", got, b.lag(members[1]))
				}
			})
		})
	}
}

// A failing key of a filtered group waits alone, keeps its messages when its partition moves, and can be skipped and retried.
// It never gets a message of its key whose subject the group does not read.
func TestFilteredGroupWithFailingKey(t *testing.T) {
	natstest.Medium(t)
	for name, cfg := range map[string]Config{
		"subjects":    {Subjects: []string{"orders.*.new", "orders.0.new"}},
		"partitioned": {Subjects: []string{"orders.*.*.new"}, PartitionToken: 3},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				if cfg.PartitionToken > 0 {
					b.partition(5)
				}
				var failing atomic.Bool
				failing.Store(true)
				var retried atomic.Int32
				h := failWhile(&failing, func(ctx context.Context, m *Message) error {
					if string(m.Data) == "-1" {
						t.Errorf("the handler got %s", m.Subject)
					}
					if m.Sequence == 1 {
						retried.Add(1)
						return nil
					}
					return b.record(ctx, m)
				})
				cfg.Buffer = 4 * messageOverhead
				a := b.join("a", cfg, h)
				for range 30 {
					b.publish(3, 3)
					b.publishTo("orders.0.canceled")
				}
				b.await(60)
				c := b.join("b", cfg, h)
				a.stop()
				time.Sleep(3 * time.Second)
				if lag := b.lag(c); len(lag.Stuck) != 1 || lag.Stuck[0].Key != "0" || lag.Behind < minQueuedSeqs || lag.Behind > 30 {
					t.Errorf("lag = %+v, want only the 30 messages of key 0", lag)
				}
				ctx, group := natstest.Within(t, time.Minute), Config{Group: "g"}
				if err := SkipMessage(ctx, c.node, group, 4); !errors.Is(err, ErrNoMessage) {
					t.Errorf("SkipMessage for another subject = %v, want ErrNoMessage", err)
				}
				natstest.Check(t, SkipMessage(ctx, c.node, group, 1))
				failing.Store(false)
				b.await(89)
				if n, err := RetrySkipped(ctx, c.node, group); n != 1 || err != nil {
					t.Errorf("RetrySkipped = %d, %v, want 1", n, err)
				}
				groups := natstest.Must(ListGroups(ctx, c.node))(t)
				if len(groups) != 1 || groups[0].Stream != "ORDERS" || groups[0].PartitionToken != cfg.PartitionToken || len(groups[0].Subjects) != 1 {
					t.Errorf("ListGroups = %+v", groups)
				}
				time.Sleep(3 * time.Second)
				if got := c.Stats(); retried.Load() != 1 || got.Lost+got.PossiblyLost > 0 || b.repeats > 0 {
					t.Errorf("%d retries, %d repeats and %+v, want one retry and no loss", retried.Load(), b.repeats, got)
				}
			})
		})
	}
}

// Messages without a valid partition number are counted once, whether they are older than the transform or get past it.
func TestInvalidPartitionNumbers(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publishTo("orders.ada", "orders.ada.4.new", "orders.ada.01.new", "orders.ada.x")
		b.partition(4)
		b.publish(20, 20)
		cfg := Config{PartitionToken: 3}
		members := []*testMember{b.join("a", cfg, nil), b.join("b", cfg, nil)}
		check := func(want uint64) {
			t.Helper()
			time.Sleep(3 * auditInterval)
			var got uint64
			for _, m := range members {
				got += m.Stats().InvalidPartition
			}
			if got != want {
				t.Errorf("InvalidPartition = %d, want %d", got, want)
			}
		}
		check(4)
		stream := natstest.Stream(t, b.js, "ORDERS").CachedInfo().Config
		stream.Subjects = []string{"orders.>"} // the transform needs three tokens
		natstest.UpdateStream(t, b.js, stream)
		b.publishTo("orders.bob")
		b.publish(20, 20)
		check(5)
		members[0].stop()
		members[1].stop()
		members = append(members, b.join("c", cfg, nil))
		check(5)
		b.await(40)
		if len(b.handled["ada"])+len(b.handled["bob"]) > 0 {
			t.Errorf("messages without a partition were handled: %v", b.handled)
		}
	})
}

// A filtered reader reports a possible loss if the stream is trimmed beyond its cursor, but not if it has only been idle.
func TestPossibleLoss(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg := Config{Subjects: []string{"orders.*.new"}}
		purge := func() {
			natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").Purge(t.Context()))
			time.Sleep(5 * time.Second)
		}
		a := b.join("a", cfg, nil)
		b.publish(5, 5)
		b.publishTo("orders.1.canceled", "orders.2.canceled")
		time.Sleep(5 * time.Second)
		purge()
		if got, want := a.Stats(), (Stats{Handled: 5}); got != want {
			t.Errorf("after an idle time, Stats = %+v, want %+v", got, want)
		}
		a.stop()
		b.publish(3, 5)
		purge()
		b.publish(1, 5) // the reader jumps to this one at once
		a = b.join("a", cfg, nil)
		time.Sleep(5 * time.Second)
		if got, want := a.Stats(), (Stats{Handled: 1, PossiblyLost: 3}); got != want {
			t.Errorf("after a loss, Stats = %+v, want %+v", got, want)
		}
	})
}

// An idle reader has moved past messages for others, which the stream then loses in a power cut. The messages that get their
// sequences are handled.
func TestFilteredReaderAfterTruncation(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg := Config{Subjects: []string{"orders.*.new"}}
		dir, backup := filepath.Join(b.s.StoreDir(), "jetstream", "$G", "streams", "ORDERS"), t.TempDir()
		restart := func(meanwhile func() error) {
			b.s.Stop()
			natstest.Check(t, meanwhile())
			b.s.Start()
			b.js = natstest.JetStream(t, b.s.Connect())
		}
		b.publish(5, 5)
		restart(func() error { return os.CopyFS(backup, os.DirFS(dir)) })
		b.publishTo("orders.1.canceled", "orders.2.canceled", "orders.3.canceled")
		a := b.join("a", cfg, nil)
		time.Sleep(5 * time.Second)
		a.stop()
		restart(func() error { return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(backup))) })
		b.publish(5, 5)
		b.join("a", cfg, nil)
		b.await(10)
	})
}

// Members must agree on the filter, also when only the cursors in the output stream are left. A member ends if the stream
// gets another number of partitions.
func TestFilterMismatch(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.partition(consumerecord.DefaultPartitions)
		cfg, bill := b.billing("atomic")
		cfg.PartitionToken = 3
		a := b.member("a", cfg)
		done := natstest.Go(func() error { return a.Handle(natstest.Within(t, time.Minute), bill) })
		b.publish(10, 10)
		b.awaitAll(cfg)
		other := b.node("b")
		refused := func(bad ...Config) {
			t.Helper()
			for _, c := range bad {
				c.Stream, c.Group, c.KeyToken, c.Output = "ORDERS", "g", 2, cfg.Output
				if _, err := Join(t.Context(), other, c); !errors.Is(err, ErrMismatch) {
					t.Errorf("Join with %+v = %v, want ErrMismatch", c, err)
				}
			}
		}
		refused(Config{}, Config{PartitionToken: 3, Subjects: []string{"orders.1.>"}})
		b.partition(32)
		if err := <-done; !errors.Is(err, ErrMismatch) {
			t.Errorf("Handle after the transform has changed = %v, want ErrMismatch", err)
		}
		refused(Config{PartitionToken: 3})
		natstest.Check(t, a.bucket.Update(t.Context(), "d.g.start", 0, func([]byte) ([]byte, error) { return nil, nil }))
		refused(Config{}, Config{PartitionToken: 3})
		b.partition(consumerecord.DefaultPartitions)
		b.join("c", cfg, bill)
		b.publish(10, 10)
		b.awaitAll(cfg)
	})
}
