package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

func TestMembersHandleEachKeyInOrder(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(100, 7)
		a := b.join("a", Config{}, nil)
		b.await(100)
		b.publish(100, 7)
		b.await(200)
		c := b.join("b", Config{}, nil)
		b.publish(200, 30)
		b.await(400)
		for _, key := range []string{"", "a", "12", "Größe", "orders.5.new"} {
			if got, want := partitionOf(key, consumerecord.DefaultPartitions), c.group.Partitions().Of(key); got != want {
				t.Errorf("partOf(%q) = %d, want %d as in package balance", key, got, want)
			}
		}
		a.stop()
		b.publish(100, 30)
		b.await(500)
		if got := c.Stats(); b.repeats > 0 || got.Lost > 0 || got.Handled == 0 {
			t.Errorf("%d messages were handled again; %+v", b.repeats, got)
		}
	})
}

// Some members have little memory and few workers, and come and go, while handlers fail or take long. Each message
// is handled all the same, and nobody waits for something that does not come.
func TestEveryMessageIsHandledUnderChurn(t *testing.T) {
	seed := cmp.Or(*simSeed, rand.Uint64())
	t.Logf("seed %d", seed)
	withFixture(t, func(t *testing.T, b *fixture) {
		r := rand.New(rand.NewPCG(seed, 0))
		members := map[string]*testMember{}
		enter := func(pid string) {
			// The handler's behaviour depends only on the message, so that a seed repeats a run.
			members[pid] = b.join(pid, Config{Buffer: (1 + r.IntN(30)) * messageOverhead, Workers: 1 + r.IntN(8)}, func(ctx context.Context, m *Message) error {
				switch h := (m.Sequence ^ seed) * 0x9e3779b97f4a7c15 >> 40; {
				case h%10 == 0 && m.Attempt < 3:
					return errors.New("no")
				case h%50 == 1:
					time.Sleep(3 * time.Second)
				default:
					time.Sleep(time.Duration(h%20) * time.Millisecond)
				}
				return b.record(ctx, m)
			})
		}
		enter("m0")
		for round := range 6 {
			b.publish(20+r.IntN(80), 1+r.IntN(60))
			pid := fmt.Sprint("m", r.IntN(4))
			if w := members[pid]; w == nil {
				enter(pid)
			} else if len(members) > 1 {
				w.stop()
				delete(members, pid)
			}
			if round%3 == 2 {
				time.Sleep(time.Duration(r.IntN(5000)) * time.Millisecond)
			}
		}
		b.await(b.sent)
		for _, w := range members {
			w.stop()
		}
		b.noRepeats()
	})
}
