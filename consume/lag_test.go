package consume

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A member crashes when its outputs are stored, and before the group's cursors are. The messages do not count as
// behind permanently.
func TestLagAfterCrash(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg, bill := b.billing("atomic")
		cfg.SaveEvery = time.Minute
		a := b.join("a", cfg, bill)
		b.publish(10, 10)
		b.checkBills(10)
		a.link.Cut()
		cfg.SaveEvery = 0
		c := b.join("b", cfg, bill)
		time.Sleep(20 * time.Second) // it has the partitions
		lag, err := ReadLag(natstest.Within(t, time.Minute), c.node, Config{Group: "g"})
		if err != nil || lag.Behind > 0 {
			t.Errorf("ReadLag = %+v, %v, want that nothing is behind", lag, err)
		}
		c.stop()
		a.link.Heal()
		a.stop()
		b.noRepeats()
	})
}

// If the server has messages and sends none, ReadLag fails. It does not say that the group is at the end of the stream.
func TestReadLagFailsIfServerDeliversNothing(t *testing.T) {
	natstest.Slow(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.join("a", Config{}, nil)
		b.publish(10, 10)
		b.await(10)
		a.stop()
		b.publish(10, 10)
		n := b.node("b")
		back := b.s.Intercept("$JS.API.CONSUMER.MSG.NEXT.ORDERS.>", func([]byte) []byte { return nil })
		if lag, err := ReadLag(natstest.Within(t, time.Minute), n, Config{Group: "g"}); err == nil {
			t.Errorf("ReadLag = %+v without an answer, want an error", lag)
		}
		back()
		if lag, err := ReadLag(natstest.Within(t, time.Minute), n, Config{Group: "g"}); err != nil || lag.Behind != 10 {
			t.Errorf("ReadLag = %+v, %v, want 10 behind", lag, err)
		}
	})
}

// A key whose handler runs while its partition moves is stuck only when the handler has run for long.
func TestStragglerIsNotStuck(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		h, release := b.uncancelable(b.record)
		a := b.join("a", Config{}, h)
		defer release()
		b.publish(10, 10)
		time.Sleep(time.Second)
		b.join("b", Config{}, nil)
		for _, want := range []int{0, 10} {
			time.Sleep(3 * time.Second)
			if lag := natstest.Must(ReadLag(t.Context(), a.node, Config{Group: "g"}))(t); len(lag.Stuck) != want {
				t.Errorf("stuck are %+v, want %d keys", lag.Stuck, want)
			}
			time.Sleep(stuckAfter)
		}
	})
}

// A member stops between two messages of a key, after it has handled a later message of the same
// partition. The lag still says since when that key waits.
func TestLagOfAStoppedGroupHasATime(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := keysOfOnePartition(2)
		b.send(keys[0])
		time.Sleep(time.Second)
		want := time.Now()
		b.send(keys...)
		stopping := make(chan struct{})
		a := b.join("a", Config{}, func(_ context.Context, m *Message) error {
			if m.Sequence == 1 {
				<-stopping
			}
			return nil
		})
		time.Sleep(2 * time.Second)
		time.AfterFunc(time.Second, func() { close(stopping) })
		a.stop()

		lag := natstest.Must(ReadLag(t.Context(), b.node("b"), Config{Group: "g"}))(t)
		if len(lag.Partitions) != 1 || !lag.Partitions[0].Oldest.Equal(want) {
			t.Errorf("the partitions behind are %+v, want one since %v", lag.Partitions, want)
		}
	})
}
