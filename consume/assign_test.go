package consume

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// memberWithEarlyPartitions returns the only member of its group. It holds all partitions although
// Handle has not been called, as a coordinator of release 0.6.0 can arrange.
func (b *fixture) memberWithEarlyPartitions() *testMember {
	b.t.Helper()
	a := b.member("a", Config{})
	natstest.Check(b.t, a.group.SetReady(b.t.Context(), true))
	time.Sleep(time.Second)
	natstest.Must(a.group.Token(0))(b.t)
	return a
}

func TestPartitionsAssignedBeforeHandle(t *testing.T) {
	natstest.Medium(t)
	for name, revoked := range map[string]bool{"kept": false, "revoked": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			b.publish(40, 20)
			a := b.memberWithEarlyPartitions()
			if revoked {
				natstest.Check(t, a.group.Drain(natstest.Within(t, time.Minute), nil))
				b.join("b", Config{}, nil)
				b.await(40)
			}

			ctx, cancel := context.WithCancel(t.Context())
			done := natstest.Go(func() error { return a.Handle(ctx, b.record) })
			time.Sleep(time.Second)
			b.publish(40, 20)
			b.await(80)
			b.noRepeats()

			a.mu.Lock()
			for _, p := range a.sched.partitions {
				if p != nil && a.isLost(p) {
					t.Errorf("the member reads partition %d, which it does not hold", p.id)
				}
			}
			a.mu.Unlock()
			cancel()
			if err := <-done; !errors.Is(err, context.Canceled) {
				t.Errorf("Handle = %v, want context.Canceled", err)
			}
		})
	}
}

func TestLeaveBeforeHandlePassesPartitionsOn(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(40, 20)
		natstest.Check(t, b.memberWithEarlyPartitions().Leave(natstest.Within(t, time.Minute)))

		b.join("b", Config{}, nil)
		b.await(40)
		b.noRepeats()
	})
}

// balance.Join may run the callbacks before it has returned the group.
func TestPartitionsAssignedDuringJoin(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg := natstest.Must(Config{Stream: "ORDERS", Group: "g", Logger: logTo(t, "a")}.withDefaults())(t)
		c := newConsumer(t.Context(), b.node("a"), b.js, cfg)
		defer c.cancel(nil)

		c.onAssign(t.Context(), []int{0, 1})
		c.onRevoke(t.Context(), []int{1})

		if err := context.Cause(c.ctx); err != nil {
			t.Errorf("the consumer has ended with %v, want it to wait for Handle", err)
		}
	})
}
