package consume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// retry asks for message seq, and waits a second at most.
func (b *fixture) retry(w *testMember, seq uint64) {
	b.t.Helper()
	if err := RetryMessage(natstest.Within(b.t, time.Second), w.node, Config{Group: "g"}, seq); err != nil && !errors.Is(err, ErrPending) {
		b.t.Error(err)
	}
}

// A skipped message is asked for, and its partition moves before its attempt has ended. The next owner makes the attempt.
// The output is stored once, also if the former owner has stored it, and could not remove the request.
func TestRetryIsRepeatedAfterMove(t *testing.T) {
	for _, when := range []string{"its key is busy", "its handler runs", "it cannot be read", "its member is cut off", "its output is stored"} {
		t.Run(when, func(t *testing.T) {
			if when != "its key is busy" {
				natstest.Slow(t)
			}
			withFixture(t, func(t *testing.T, b *fixture) { moveRetry(t, b, when) })
		})
	}
}

func moveRetry(t *testing.T, b *fixture, when string) {
	cfg, bill := b.billing("atomic")
	cfg.Attempts = 1
	var calls atomic.Int32
	heal := func() {}
	a := b.join("a", cfg, func(ctx context.Context, m *Message) error {
		switch {
		case calls.Add(1) == 1:
			return errors.New("no")
		case when == "its output is stored":
			time.Sleep(2 * time.Second) // the test stops the writes meanwhile
			return bill(ctx, m)
		}
		<-ctx.Done()
		return ctx.Err()
	})
	if b.send("ada"); when == "its key is busy" {
		b.send("ada")
	}
	time.Sleep(2 * time.Second)
	if when == "it cannot be read" {
		heal = b.s.Intercept("$JS.API.STREAM.MSG.GET.ORDERS", func([]byte) []byte {
			return []byte(`{"error":{"code":503}}`)
		})
	}
	switch b.retry(a, 1); when {
	case "its output is stored":
		heal = b.s.Intercept("$KV.fab_c_production.d.g.>", func([]byte) []byte { return nil })
		time.Sleep(3 * time.Second)
		fallthrough
	case "its member is cut off":
		a.link.Cut()
		defer a.link.Heal()
	default:
		a.stop()
	}
	heal()
	c := b.join("b", cfg, func(ctx context.Context, m *Message) error {
		if m.Sequence == 2 { // checkBills wants the bills of a key in order
			m.Key = "other"
		}
		return bill(ctx, m)
	})
	time.Sleep(2 * c.node.Lease())
	b.checkBills(b.sent)
	if e, err := c.bucket.Get(t.Context(), consumerecord.RequestsKey("g")); err != nil || e.Value != nil {
		t.Errorf("the requests are %s, %v, want none", e.Value, err)
	}
	c.stop()
}

// A message that comes back and ends its process is given up again.
func TestCrashingRedeliveryIsSkippedAgain(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.skipFirst("ada")
		b.retry(&testMember{node: b.node("asks")}, 1)
		var kills, skips atomic.Int32
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		cfg := Config{OnSkip: func(*Message, error) { skips.Add(1); stop() }}
		for pid := "m"; ctx.Err() == nil; pid += "m" {
			b.runUntilCrash(ctx, pid, cfg, func(*Message) bool { kills.Add(1); return true })
		}
		if kills.Load() != maxRetryCrashes || skips.Load() != 1 {
			t.Errorf("the message was skipped %d times after %d crashes, want once after %d", skips.Load(), kills.Load(), maxRetryCrashes)
		}
	})
}

// skipFirst runs a member that skips one message of each key.
func (b *fixture) skipFirst(keys ...string) {
	a := b.join("a", Config{Attempts: 1}, func(context.Context, *Message) error { return errors.New("no") })
	b.send(keys...)
	natstest.Eventually(b.t, "the skips", func() bool { return a.Stats().Skipped == uint64(len(keys)) })
	a.stop()
}

// skippedBefore returns a new member with handler h. A former member has skipped one message of key ada, and of each other key.
func (b *fixture) skippedBefore(h Handler, others ...string) *testMember {
	b.skipFirst(append([]string{"ada"}, others...)...)
	w := b.join("b", Config{}, h)
	time.Sleep(time.Second)
	return w
}

// The message of a request cannot be read. The member rests between its attempts, and its end does not wait for a rest.
func TestUnreadableRedeliveryBacksOff(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var reads atomic.Int32
		w := b.skippedBefore(nil)
		heal := b.s.Intercept("$JS.API.STREAM.MSG.GET.ORDERS", func([]byte) []byte {
			if reads.Add(1) < 20 { // the last one ends a spin
				return []byte(`{"error":{"code":503}}`)
			}
			return []byte(`{"message":{"seq":1,"subject":"orders.ada.new"}}`)
		})
		go RetryMessage(natstest.Within(t, pollInterval/2), w.node, Config{Group: "g"}, 1)
		time.Sleep(reloadDelay * 3 / 2)
		if n := reads.Load(); n != 2 {
			t.Errorf("the member has read the message %d times, want 2", n)
		}
		heal()
		began := time.Now()
		if w.stop(); time.Since(began) > reloadDelay/4 {
			t.Errorf("the end took %v", time.Since(began))
		}
	})
}

// A partition moves while a write of its record is in flight, and that write fails. The next owner does not repeat the retry.
func TestRetryMovesDuringASave(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var calls atomic.Int32
		count := func(context.Context, *Message) error { calls.Add(1); return ErrLost }
		w := b.skippedBefore(count)
		w.mu.Lock()
		p := w.sched.partitions[partitionOf("ada", len(w.sched.partitions))]
		w.mu.Unlock()
		p.saveSem <- struct{}{} // the test does what saveCursor does before it writes
		b.retry(w, 1)
		w.mu.Lock()
		p.dirty = false
		w.mu.Unlock()
		time.AfterFunc(time.Second, func() { <-p.saveSem })
		w.stop()
		w = b.join("c", Config{}, count)
		time.Sleep(time.Second)
		if w.stop(); calls.Load() != 1 {
			t.Errorf("the message had %d attempts, want 1", calls.Load())
		}
	})
}

// A request has replaced another one, and the member's watch still shows the former. The message has one attempt.
func TestRetryWhileTheWatchLags(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var calls atomic.Int32
		w := b.skippedBefore(func(context.Context, *Message) error { calls.Add(1); time.Sleep(time.Second); return ErrLost })
		b.retry(w, 1)
		w.mu.Lock()
		w.admin.requests = []consumerecord.Request{{ID: "former", Seq: 1, Key: "ada", Retry: true}}
		w.mu.Unlock()
		time.Sleep(3 * time.Second)
		if w.stop(); calls.Load() != 1 {
			t.Errorf("the message had %d attempts, want 1", calls.Load())
		}
	})
}

// Two messages of one partition are asked for, and the member's watch shows a former request for the first. Each has one attempt.
func TestTwoRetriesWhileTheWatchLags(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var calls [3]atomic.Int32
		other := "a"
		for partitionOf(other, consumerecord.DefaultPartitions) != partitionOf("ada", consumerecord.DefaultPartitions) {
			other = nuid.Next()
		}
		w := b.skippedBefore(func(_ context.Context, m *Message) error {
			calls[m.Sequence].Add(1)
			time.Sleep(time.Second)
			return errors.New("no") // the message stays skipped, so only the request limits its attempts
		}, other)
		go b.retry(w, 1)
		time.Sleep(time.Millisecond)
		b.retry(w, 2)
		w.mu.Lock()
		w.admin.requests[0].ID = "former"
		w.mu.Unlock()
		time.Sleep(5 * time.Second)
		if w.stop(); calls[1].Load() != 1 || calls[2].Load() != 1 {
			t.Errorf("message 1 had %d further attempts, message 2 had %d, want 1 each", calls[1].Load(), calls[2].Load())
		}
	})
}

// A later request for a message replaces the earlier one. The first caller must not take that for success.
func TestRequestIsReplaced(t *testing.T) {
	natstest.Long(t)
	type call = func(context.Context, *fabric.Node, Config, uint64) error
	for _, tt := range []struct {
		name          string
		first, second call
		want          error
	}{
		{"skip by skip", SkipMessage, SkipMessage, ErrPending},
		{"retry by retry", RetryMessage, RetryMessage, ErrPending},
		{"skip by retry", SkipMessage, RetryMessage, errReplaced},
		{"retry by skip", RetryMessage, SkipMessage, errReplaced},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			b, g := newFixture(t, s), Config{Group: "g"}
			b.skipFirst("eve")
			b.send("ada") // the group has no member, so no request is carried out
			node := b.node("operator")
			first := natstest.Go(func() error { return tt.first(natstest.Within(t, 5*time.Second), node, g, 2) })
			time.Sleep(time.Second)
			if err := tt.second(natstest.Within(t, 5*time.Second), node, g, 2); !errors.Is(err, ErrPending) {
				t.Errorf("the second call = %v, want ErrPending", err)
			}
			if err := <-first; !errors.Is(err, tt.want) {
				t.Errorf("the first call = %v, want %v", err, tt.want)
			}
		})
	}
}
