package consume

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// partitionOfKey returns the member's state of a key's partition, or nil.
func (w *testMember) partitionOfKey(key string) *partition {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sched.partitions[partitionOf(key, len(w.sched.partitions))]
}

// A retry request arrives when the former owner has stopped working on the partition and the next owner does not have it
// yet. The next owner makes exactly one attempt.
func TestRetryArrivesDuringMove(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := strings.Fields("a b c d e f g h")
		b.skipFirst(keys...)
		var formerCalls, nextCalls atomic.Int32
		former := b.join("former", Config{}, func(context.Context, *Message) error { formerCalls.Add(1); return errServiceDown })
		time.Sleep(time.Second)
		var held []*partition
		for _, key := range keys { // the move cannot end before these cursors are saved
			held = append(held, former.partitionOfKey(key))
			former.partitionOfKey(key).saveSem <- struct{}{}
		}
		next := b.join("next", Config{}, func(context.Context, *Message) error { nextCalls.Add(1); return errServiceDown })
		time.Sleep(time.Second)
		i := slices.IndexFunc(keys, func(key string) bool { return former.partitionOfKey(key) == nil && next.partitionOfKey(key) == nil })
		err := RetryMessage(natstest.Within(t, time.Second), next.node, Config{Group: "g"}, uint64(i+1))
		if !errors.Is(err, ErrPending) {
			t.Errorf("RetryMessage during the move = %v, want ErrPending", err)
		}
		for _, p := range held {
			<-p.saveSem
		}
		time.Sleep(5 * time.Second)
		if formerCalls.Load() != 0 || nextCalls.Load() != 1 {
			t.Errorf("the former owner made %d attempts and the next one %d, want 0 and 1", formerCalls.Load(), nextCalls.Load())
		}
		if e, err := next.bucket.Get(t.Context(), consumerecord.RequestsKey("g")); err != nil || e.Value != nil {
			t.Errorf("the requests are %s, %v, want none", e.Value, err)
		}
	})
}

// A member that has lost a partition, and has not been told yet, leaves a retry request alone. The message may look unhandled
// to it, although the next owner has skipped it.
func TestRetryArrivesAtLostPartition(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		w := b.skippedBefore(nil)
		p := w.partitionOfKey("ada")
		w.mu.Lock()
		p.token--
		w.mu.Unlock()
		if _, done := w.admin.applyRequest(consumerecord.Request{ID: "x", Seq: 2, Key: "ada", Retry: true}); done {
			t.Error("the former owner removes the request")
		}
	})
}

// hangOnFirst returns a handler that hangs on the messages up to seq until it is canceled, and counts these calls.
func (b *fixture) hangOnFirst(seq int, calls *atomic.Int32) Handler {
	return func(ctx context.Context, m *Message) error {
		if m.Sequence > uint64(seq) {
			return b.record(ctx, m)
		}
		calls.Add(1)
		<-ctx.Done()
		return ctx.Err()
	}
}

// A message that was skipped because it hangs will hang again when it is redelivered. Another skip frees its key.
func TestSkipHangingRedelivery(t *testing.T) {
	natstest.Medium(t)
	for _, form := range []string{"without output", "atomic"} {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			b, g := newFixture(t, s), Config{Group: "g"}
			cfg, _ := b.billing(form)
			var calls atomic.Int32
			w := b.join("a", cfg, b.hangOnFirst(1, &calls))
			b.send("ada")
			time.Sleep(2 * time.Second)
			ctx := natstest.Within(t, time.Minute)
			natstest.Check(t, SkipMessage(ctx, w.node, g, 1))
			natstest.Check(t, RetryMessage(ctx, w.node, g, 1))
			b.send("ada")
			natstest.Check(t, SkipMessage(ctx, w.node, g, 1))
			b.await(1)
			time.Sleep(2 * time.Second)
			if skipped, err := ListSkipped(ctx, w.node, g); err != nil || !slices.Equal(skipped, []uint64{1}) || calls.Load() != 2 {
				t.Errorf("after %d attempts, ListSkipped = %v, %v, want message 1 after 2", calls.Load(), skipped, err)
			}
			if err := SkipMessage(ctx, w.node, g, 1); !errors.Is(err, ErrNoMessage) {
				t.Errorf("SkipMessage without a redelivery = %v, want ErrNoMessage", err)
			}
		})
	}
}

// A redelivery that hangs does not stop the partitions that move. Their next owner repeats the attempt.
func TestHangingRedeliveryDuringMove(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := strings.Fields("a b c d e f g h")
		b.skipFirst(keys...)
		var formerCalls, nextCalls atomic.Int32
		former := b.join("former", Config{}, b.hangOnFirst(len(keys), &formerCalls))
		for i := range keys {
			natstest.Check(t, RetryMessage(natstest.Within(t, time.Minute), former.node, Config{Group: "g"}, uint64(i+1)))
		}
		next := b.join("next", Config{}, b.hangOnFirst(len(keys), &nextCalls))
		time.Sleep(time.Second)
		b.publish(100, 100)
		b.await(100)
		time.Sleep(time.Second)
		moved := slices.DeleteFunc(keys, func(key string) bool { return next.partitionOfKey(key) == nil })
		if len(moved) == 0 || int(nextCalls.Load()) != len(moved) {
			t.Errorf("the keys %q have moved, and their next owner has started %d attempts", moved, nextCalls.Load())
		}
	})
}

// The write that submits the requests is stored, but its reply is late. Each message still gets one attempt.
func TestRetrySkippedWithLostReply(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := keysOfOnePartition(maxRequests / 2)
		b.skipFirst(keys...)
		link := b.s.Link()
		loseReply := sync.OnceFunc(func() {
			link.CutReplies()
			time.AfterFunc(3*time.Second, link.Heal)
		})
		tap := link.Tap(func(data []byte) {
			if bytes.Contains(data, []byte("PUB $KV.fab_c_production.d.g.requests ")) {
				loseReply()
			}
		})
		operator := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", Passive: true, NATS: []nats.Option{nats.InProcessServer(tap)}}))(t)
		defer operator.Leave(natstest.Within(t, time.Hour))
		result := natstest.Go(func() int {
			n, _ := RetrySkipped(natstest.Within(t, time.Minute), operator, Config{Group: "g"})
			return n
		})
		time.Sleep(5 * time.Second)
		var calls atomic.Int32
		b.join("b", Config{}, func(_ context.Context, m *Message) error {
			calls.Add(1)
			time.Sleep(time.Duration(m.Sequence) * 17 * time.Millisecond) // some attempts start while requests are removed
			return errServiceDown
		})
		if n := <-result; n != len(keys) || int(calls.Load()) != len(keys) {
			t.Errorf("RetrySkipped = %d after %d attempts, want %d", n, calls.Load(), len(keys))
		}
	})
}

// A redelivery that hangs blocks its key, so operators see it like any other stuck message.
func TestHangingRedeliveryIsStuck(t *testing.T) {
	natstest.Medium(t)
	for _, form := range []string{"without output", "atomic"} {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			b, g := newFixture(t, s), Config{Group: "g"}
			cfg, _ := b.billing(form)
			w := b.join("a", cfg, b.hangOnFirst(1, new(atomic.Int32)))
			ctx := natstest.Within(t, time.Minute)
			check := func(when string, want ...Stuck) {
				t.Helper()
				report, _ := w.reporter.buildReport()
				var reported []Stuck
				for _, k := range report.Stuck {
					reported = append(reported, publicStuck(k))
				}
				for source, got := range map[string][]Stuck{"the report": reported, "ReadLag": natstest.Must(ReadLag(ctx, w.node, g))(t).Stuck} {
					for i := range got {
						got[i].Since = got[i].Since.Truncate(time.Hour)
					}
					if !slices.Equal(got, want) {
						t.Errorf("%s, %s has the stuck keys %+v, want %+v", when, source, got, want)
					}
				}
			}
			b.send("ada")
			time.Sleep(2 * time.Second)
			natstest.Check(t, SkipMessage(ctx, w.node, g, 1))
			natstest.Check(t, RetryMessage(ctx, w.node, g, 1))
			b.send("ada", "ada")
			time.Sleep(stuckAfter / 2)
			check("at first")
			time.Sleep(stuckAfter)
			check("later", Stuck{Key: "ada", Sequence: 1, Attempts: 1, Since: time.Now().UTC().Truncate(time.Hour), Waiting: 3})
			natstest.Check(t, SkipMessage(ctx, w.node, g, 1))
			b.await(2)
			time.Sleep(2 * DefaultSaveEvery)
			check("after the skip")
		})
	}
}

// A move has to wait for a redelivery that ignores its context, because its key would otherwise have two handlers. The log says so.
func TestMoveNamesRedeliveryThatIgnoresContext(t *testing.T) {
	natstest.Long(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := strings.Fields("a b c d e f g h")
		b.skipFirst(keys...)
		var warnings atomic.Int32
		logger := natstest.OnLog(func(r slog.Record) {
			if strings.Contains(r.Message, "ignores its context") {
				warnings.Add(1)
			}
		})
		release := make(chan struct{})
		defer close(release)
		former := b.join("former", Config{Logger: logger}, func(context.Context, *Message) error { <-release; return nil })
		for i := range keys {
			natstest.Check(t, RetryMessage(natstest.Within(t, time.Minute), former.node, Config{Group: "g"}, uint64(i+1)))
		}
		b.join("next", Config{}, nil)
		time.Sleep(time.Minute)
		moving := slices.DeleteFunc(keys, func(key string) bool { return former.partitionOfKey(key) != nil })
		if got := int(warnings.Load()); got != len(moving) || got == 0 {
			t.Errorf("%d warnings, want one for each of the keys %q", got, moving)
		}
	})
}
