package consume

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestBackoffConfig(t *testing.T) {
	for _, tt := range []struct {
		first, longest time.Duration
		want           string // the first four delays
	}{
		{0, 0, "100ms 200ms 400ms 800ms"},
		{5 * time.Second, 30 * time.Second, "5s 10s 20s 30s"},
		{time.Minute, 0, "1m0s 1m0s 1m0s 1m0s"},
		{0, time.Millisecond, "1ms 1ms 1ms 1ms"},
		{-1, 0, "refused"},
		{0, -1, "refused"},
		{2, 1, "refused"},
	} {
		cfg, err := Config{Stream: "S", Group: "g", Backoff: tt.first, MaxBackoff: tt.longest}.withDefaults()
		got := "refused"
		if !errors.Is(err, ErrConfig) {
			got = fmt.Sprint(cfg.backoff(1), cfg.backoff(2), cfg.backoff(3), cfg.backoff(4))
		}
		if got != tt.want {
			t.Errorf("Backoff %v, MaxBackoff %v: got %s, want %s", tt.first, tt.longest, got, tt.want)
		}
	}
}

// With the documented settings, five attempts outlast an outage of a minute.
func TestBackoffOutlastsOutage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		var down atomic.Bool
		b.join("a", Config{Attempts: 5, Backoff: 5 * time.Second, MaxBackoff: time.Minute}, failKeysWhile(b.record, &down, "ada"))
		b.send("ada")
		time.Sleep(time.Minute)
		down.Store(false)
		b.await(1)
	})
}

// However many keys fail, each is retried within MaxBackoff.
func TestManyKeysRetriedWithinMaxBackoff(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		const keys, maxBackoff = 600, 200 * time.Millisecond
		var down atomic.Bool
		down.Store(true)
		b.publish(keys, keys)
		a := b.join("a", Config{MaxBackoff: maxBackoff}, func(ctx context.Context, m *Message) error {
			if down.Load() {
				return errors.New("503")
			}
			return b.record(ctx, m)
		})
		natstest.Eventually(t, "the failures", func() bool { return a.Stats().Failures >= 2*keys })
		down.Store(false)
		if time.Sleep(maxBackoff + 10*time.Millisecond); b.count() != keys {
			t.Errorf("%d of %d messages are handled", b.count(), keys)
		}
	})
}

// A handler may reject one message hundreds of times, as Watermill's test suite does. With the default backoff, these
// retries would take 50 minutes.
func TestManyRetriesOfOneMessage(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		const failures, maxBackoff = 300, 10 * time.Millisecond
		b.join("a", Config{Backoff: time.Millisecond, MaxBackoff: maxBackoff}, func(ctx context.Context, m *Message) error {
			if m.Attempt <= failures {
				return errors.New("rejected")
			}
			return b.record(ctx, m)
		})
		b.send("ada")
		time.Sleep(failures*maxBackoff + time.Second)
		if got := b.count(); got != 1 {
			t.Errorf("%d messages are handled, want 1", got)
		}
	})
}

// Restarts neither shorten the backoff of a message, which would use up its attempts, nor begin it again, which could
// postpone its retry forever.
func TestBackoffSurvivesRestarts(t *testing.T) {
	natstest.Long(t)
	for _, form := range []string{"without output", "atomic"} {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			cfg, _ := b.billing(form)
			cfg.Backoff, cfg.MaxBackoff = 10*time.Second, time.Minute
			attempts := make(chan time.Time, 100)
			fail := func(context.Context, *Message) error {
				attempts <- time.Now()
				return errors.New("503")
			}
			b.send("ada")
			for range 6 {
				a := b.join("a", cfg, fail)
				time.Sleep(3 * time.Second)
				a.stop()
			}
			if len(attempts) != 2 {
				t.Fatalf("%d attempts in 18 s, want 2", len(attempts))
			}
			first, second := <-attempts, <-attempts
			if got := second.Sub(first); got < cfg.Backoff {
				t.Errorf("the retry came after %v, want at least %v", got, cfg.Backoff)
			}
		})
	}
}

// The backoff also survives a crash, and a request to retry the message still ends it.
func TestBackoffSurvivesCrash(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg := Config{Backoff: 10 * time.Minute}
		var down atomic.Bool
		a := b.join("a", cfg, failKeysWhile(b.record, &down, "ada"))
		b.send("ada")
		time.Sleep(3 * time.Second)
		a.link.Cut()
		defer a.link.Heal()
		down.Store(false)
		next := b.join("b", cfg, nil)
		time.Sleep(3 * next.node.Lease())
		if got := b.count(); got != 0 {
			t.Fatal("the next owner has retried the message during its backoff")
		}
		natstest.Check(t, RetryMessage(natstest.Within(t, time.Minute), next.node, Config{Group: "g"}, 1))
		b.await(1)
	})
}
