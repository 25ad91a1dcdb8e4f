package consume

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// skipUntil returns a handler that skips all messages until fixed is set.
func (b *fixture) skipUntil(fixed *atomic.Bool) Handler {
	return func(ctx context.Context, m *Message) error {
		if !fixed.Load() {
			return ErrPermanent
		}
		return b.record(ctx, m)
	}
}

// All workers edit the record of the requests at once. If it had pages, each conflict would cost
// several writes.
func TestRetrySkippedTakesFewWrites(t *testing.T) {
	natstest.Long(t)
	for _, keyBytes := range []int{4, 200} {
		t.Run(fmt.Sprint("keys of ", keyBytes, " bytes"), func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				const messages = 100
				var fixed atomic.Bool
				a := d.start("a", Config{}, d.skipUntil(&fixed))
				d.start("b", Config{}, d.skipUntil(&fixed))
				for i := range messages {
					d.send(fmt.Sprintf("%0*d", keyBytes, i))
				}
				time.Sleep(5 * time.Second)
				writes := func() uint64 {
					info, _, err := bucketOf(a.node).Inspect(t.Context())
					natstest.Check(t, err)
					return info.State.LastSeq
				}

				fixed.Store(true)
				before := writes()
				natstest.Must(RetrySkipped(natstest.Within(t, time.Hour), a.node, Config{Group: "g"}))(t)

				d.await(messages)
				got := writes() - before
				t.Log(got, "writes")
				if got > 4*messages {
					t.Errorf("%d retries have taken %d writes, want at most 4 each", messages, got)
				}
			})
		})
	}
}

// Requests that stay for long must not keep RetrySkipped from adding its own.
func TestRetrySkippedBesideOtherRequests(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		var fixed atomic.Bool
		a := d.start("a", Config{}, d.skipUntil(&fixed))
		d.publish(3, 3)
		time.Sleep(2 * time.Second)
		fixed.Store(true)
		natstest.Check(t, editRequests(t.Context(), bucketOf(a.node), "g", func([]consumerecord.Request) ([]consumerecord.Request, error) {
			return []consumerecord.Request{{ID: "future", Seq: 1000, Key: strings.Repeat("k", maxBulkBytes)}}, nil
		}))

		got, err := RetrySkipped(natstest.Within(t, time.Minute), a.node, Config{Group: "g"})

		if got != 3 || err != nil {
			t.Errorf("RetrySkipped = %d, %v, want 3", got, err)
		}
	})
}
