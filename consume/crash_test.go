package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// runUntilCrash runs a member until ctx ends, or until it comes to a message for which kills returns true. Then nobody hears of the
// member any more. Each handler takes 50 ms.
func (b *fixture) runUntilCrash(ctx context.Context, pid string, cfg Config, kills func(*Message) bool) {
	w := b.member(pid, cfg)
	ctx, die := context.WithCancel(ctx)
	defer die()
	w.Handle(ctx, func(ctx context.Context, m *Message) error {
		if time.Sleep(20 * time.Millisecond); ctx.Err() == nil && kills(m) {
			w.link.Cut()
			w.link.Kill()
			die()
		}
		if time.Sleep(30 * time.Millisecond); ctx.Err() == nil {
			b.record(ctx, m)
		}
		return ctx.Err()
	})
	w.node.Leave(natstest.Within(b.t, time.Second))
}

// A message ends each process that gets it, while 63 others are at handlers. It is skipped after three processes, although the
// first one had no time to say anything. No other message is skipped.
func TestOnlyTheCrashingMessageIsSkipped(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(5*64, 64)
		const poison = 2*64 + 9
		var mu sync.Mutex // guards the variables below
		var attempts []int
		var skipped []string
		cfg := Config{Attempts: 3, OnSkip: func(m *Message, err error) {
			mu.Lock()
			defer mu.Unlock()
			skipped = append(skipped, fmt.Sprint(m.Sequence, m.Attempt, errors.Is(err, ErrCrashed)))
		}}
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
		defer stop()
		go func() {
			for ctx.Err() == nil && b.count() < b.sent-1 {
				time.Sleep(100 * time.Millisecond)
			}
			stop()
		}()
		for i := 0; ctx.Err() == nil; i++ {
			b.runUntilCrash(ctx, fmt.Sprint("m", i), cfg, func(m *Message) bool {
				mu.Lock()
				defer mu.Unlock()
				if m.Sequence == poison {
					attempts = append(attempts, m.Attempt)
				}
				return m.Sequence == poison
			})
		}
		b.await(b.sent - 1)
		if want := fmt.Sprint(poison, 3, true); len(attempts) != 3 || attempts[2] != 3 || !slices.Equal(skipped, []string{want}) {
			t.Errorf("the poison had the attempts %v, want three; skipped are %q, want %q", attempts, skipped, want)
		}
	})
}

// A handler says that the process which does its work has crashed. That happens to all messages which are there at the time.
// Only the one that crashes alone is skipped.
func TestErrCrashedSkipsOnlyTheMessageThatRanAlone(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(10, 10)
		var crashes atomic.Int32
		a := b.join("a", Config{Attempts: 2}, func(ctx context.Context, m *Message) error {
			before := crashes.Load()
			if time.Sleep(10 * time.Millisecond); m.Sequence == 4 {
				crashes.Add(1)
			}
			if time.Sleep(10 * time.Millisecond); crashes.Load() != before {
				return fmt.Errorf("helper: %w", ErrCrashed)
			}
			return b.record(ctx, m)
		})
		b.await(9)
		if time.Sleep(time.Second); a.Stats().Skipped != 1 || crashes.Load() != 2 {
			t.Errorf("%+v after %d crashes, want one skipped message after two", a.Stats(), crashes.Load())
		}
	})
}

// Two slow messages, twenty quick ones and one that kills were in a crash. The quick ones do not wait until the slow ones
// have run alone, and only the one that kills is skipped.
func TestFastSuspectsDoNotWaitForSlowOnes(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(23, 23)
		var crashes atomic.Int32
		b.join("a", Config{Attempts: 2}, func(ctx context.Context, m *Message) error {
			before, takes := crashes.Load(), 20*time.Millisecond
			switch {
			case m.Attempt == 1:
				time.Sleep(time.Duration(m.Sequence) * time.Millisecond) // message 1 comes back first
				return ErrCrashed
			case m.Sequence <= 2:
				takes = 20 * time.Second
			case m.Sequence == 3:
				time.Sleep(takes / 2)
				crashes.Add(1)
			}
			for began := time.Now(); time.Since(began) < takes; {
				if time.Sleep(5 * time.Millisecond); crashes.Load() != before {
					return ErrCrashed
				}
			}
			return b.record(ctx, m)
		})
		if time.Sleep(8 * time.Second); b.count() != 20 {
			t.Errorf("%d messages are handled, want 20", b.count())
		}
		time.Sleep(30 * time.Second)
		b.await(22)
	})
}

// A message that has outlasted its time alone is known to be slow. Its next attempt holds up no other key.
func TestSlowSuspectPausesOtherKeysOnlyOnce(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		third := make(chan struct{})
		b.join("a", Config{Attempts: 2}, func(ctx context.Context, m *Message) error {
			if m.Key != "slow" {
				return b.record(ctx, m)
			}
			if m.Attempt == 3 {
				close(third)
			}
			if time.Sleep(3 * soloPause); m.Attempt < 3 {
				return ErrCrashed
			}
			return nil
		})
		b.send("slow")
		<-third
		b.send("quick")
		if time.Sleep(soloPause / 2); b.count() != 1 {
			t.Error("a key waits for the slow message")
		}
	})
}

// All members lose their leases during each of the first attempts at a slow message. No process
// crashes, so whichever member gets the message afterwards must not skip it.
func TestOutagesSkipNoMessage(t *testing.T) {
	natstest.Long(t)
	for _, members := range []int{1, 2} {
		t.Run(fmt.Sprint(members, " members"), func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				cfg := Config{Attempts: 1, OnSkip: func(m *Message, err error) { t.Errorf("message %d is skipped: %v", m.Sequence, err) }}
				var stable atomic.Bool
				began := make(chan int, 100) // the member that runs the attempt; it never fills
				var processes []*process
				for i := range members {
					processes = append(processes, d.start(fmt.Sprint("m", i), cfg, func(ctx context.Context, m *Message) error {
						if stable.Load() {
							return d.record(ctx, m)
						}
						began <- i
						<-ctx.Done()
						return ctx.Err()
					}))
				}
				time.Sleep(2 * time.Second)
				d.send("ada")

				const outages = 3
				for i := range outages {
					owner := natstest.AwaitWithin(t, time.Minute, "the next attempt", began)
					time.Sleep(soloPause / 2)
					for _, p := range processes {
						p.link.Sever()
					}
					time.Sleep(2 * deploymentLease)
					stable.Store(i == outages-1)

					// Only the other member returns, and gets the message.
					processes[(owner+1)%members].link.Heal()
				}

				for _, p := range processes {
					p.link.Heal()
				}
				d.await(1)
			})
		})
	}
}
