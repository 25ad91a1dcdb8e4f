package consume

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A message whose handler returns ErrPermanent is skipped after one attempt, with one dead letter, and its key continues. That
// holds if the server is down when the dead letter is due, or the member is cut off before it has stored the skip.
func TestPermanentFailureSkipsAtOnce(t *testing.T) {
	natstest.Long(t)
	for _, fault := range []string{"none", "dead letter refused", "outage", "crash"} {
		natstest.RunBubble(t, fault, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			natstest.CreateStream(t, b.js, jetstream.StreamConfig{Name: "DEAD", Subjects: []string{"dead.>"}})
			cfg := Config{DeadLetter: "DEAD", Backoff: time.Second}
			var attempts atomic.Int32
			var fixed atomic.Bool
			h := func(ctx context.Context, m *Message) error {
				if m.Sequence > 1 {
					return b.record(ctx, m)
				}
				attempts.Add(1)
				time.Sleep(100 * time.Millisecond)
				if fixed.Load() {
					return nil
				}
				return fmt.Errorf("%w: not JSON", ErrPermanent)
			}
			a := b.join("a", cfg, h)
			b.send("ada", "ada")
			natstest.Eventually(t, "the first attempt", func() bool { return attempts.Load() > 0 })
			switch fault {
			case "dead letter refused":
				time.AfterFunc(10*time.Second, s.Leaderless("none", "dead.>"))
			case "outage":
				s.Stop()
				time.Sleep(3 * time.Second)
				s.Start()
				b.js = natstest.JetStream(t, s.Connect())
			case "crash":
				b.await(1)
				a.link.Cut()
				defer a.link.Heal()
				a = b.join("b", cfg, h)
				time.Sleep(3 * a.node.Lease())
			}
			b.await(1)
			time.Sleep(3 * time.Second)
			if got := attempts.Load(); got > 2 || got > 1 && fault != "crash" && fault != "outage" {
				t.Errorf("%d attempts, want 1, or 2 if the member has lost its lease", got)
			}
			if lag, dead := b.lag(a), natstest.Stream(t, b.js, "DEAD").CachedInfo().State.Msgs; lag.Skips != 1 || lag.Behind != 0 || dead != 1 {
				t.Errorf("lag = %+v, and %d dead letters; want one skip and one dead letter", lag, dead)
			}
			fixed.Store(true)
			if n, err := RetrySkipped(natstest.Within(t, time.Minute), a.node, Config{Group: "g"}); n != 1 || err != nil {
				t.Errorf("RetrySkipped = %d, %v, want 1", n, err)
			}
			if got := inside.Host(a.node).Session.HandledCounts()["g"]; got != 2 && fault == "none" {
				t.Errorf("the metric counts %d handled messages, want 2", got)
			}
		})
	}
}
