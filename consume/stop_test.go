package consume

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A member stops while four kinds of handlers run. Each publishes, and returns nil. The next member
// repeats those whose context had ended, with the only attempt that they have.
func TestStopRepeatsOnlyInterruptedHandlers(t *testing.T) {
	for name, successorRuns := range map[string]bool{"alone": false, "beside another member": true} {
		t.Run(name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				cfg := Config{Output: d.output(), Attempts: 1}
				const timeout = fabric.DefaultFinishTimeout
				var begun sync.WaitGroup
				stopping := make(chan struct{})
				a := d.start("a", cfg, func(ctx context.Context, m *Message) error {
					begun.Done()
					<-stopping
					switch m.Key {
					case "quick":
						_ = pause.For(ctx, timeout-time.Second)
					case "gives-up":
						<-ctx.Done()
					case "ignores":
						time.Sleep(2 * timeout)
					case "held":
						_ = pause.For(fabric.Held(ctx), 2*timeout)
					}
					m.Publish("bills.of."+m.Key, []byte("a"))
					return nil
				})
				begun.Add(4)
				d.send("quick", "gives-up", "ignores", "held", "quick")
				begun.Wait()
				startSuccessor := sync.OnceFunc(func() {
					d.start("b", cfg, func(_ context.Context, m *Message) error {
						m.Publish("bills.of."+m.Key, []byte("b"))
						return nil
					})
					time.Sleep(3 * time.Second)
				})
				if successorRuns {
					startSuccessor()
				}

				close(stopping)
				a.stop()
				startSuccessor()
				time.Sleep(3 * time.Second)

				for key, want := range map[string][]string{"quick": {"a", "b"}, "gives-up": {"b"}, "ignores": {"b"}, "held": {"a"}} {
					if got := d.stored("bills.of." + key); !slices.Equal(got, want) {
						t.Errorf("the outputs of key %s are from %q, want %q", key, got, want)
					}
				}
			})
		})
	}
}

func TestDeadlineOfHandleActsAtOnce(t *testing.T) {
	for name, cancelFirst := range map[string]bool{"by itself": false, "after a cancellation": true} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				b.send("ada")
				a := b.member("a", Config{})
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				deadline, _ := ctx.Deadline()
				told := make(chan time.Time, 1)

				_ = a.Handle(ctx, func(ctx context.Context, _ *Message) error {
					if cancelFirst {
						cancel()
					}
					<-ctx.Done()
					told <- time.Now()
					return ctx.Err()
				})

				if got := natstest.Await(t, "the handler's end", told); !got.Equal(deadline) {
					t.Errorf("the handler's context ends at %v, want %v", got, deadline)
				}
			})
		})
	}
}
