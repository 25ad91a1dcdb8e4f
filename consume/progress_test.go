package consume

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// countRetryable returns how many messages RetrySkipped would find.
func countRetryable(ctx context.Context, node *fabric.Node, cfg Config) (n uint64, err error) {
	err = retryAdminStep(ctx, node, func() error {
		progress, done, err := readProgress(ctx, node, cfg)
		if err != nil {
			return err
		}
		defer done()
		requests, err := progress.requestsForSkipped(ctx)
		n = uint64(len(requests))
		return err
	})
	return n, err
}

// JetStream also places a consumer on a server that has just returned. That consumer ends early,
// because its replica lacks the messages that were stored in the meantime.
func TestReadsAreCompleteWhileAReplicaCatchesUp(t *testing.T) {
	natstest.Long(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		const messages = 10
		node := b.nodeAt(0, "a", outageLease)
		waiting, skipping := b.groupConfig("waiting"), b.groupConfig("skipping")
		waiting.Subjects = []string{"orders.*.new"}
		b.handle(node, waiting, ignoreMessage)()

		// While server 2 is down, one group gets a backlog, and the other skips all messages.
		b.cluster.MoveLeaders(0)
		b.cluster.Stop(2)
		b.publish(messages, 1)
		b.publishTo("orders.0.paid") // the waiting group's consumers never reach the end
		stop := b.handle(node, skipping, func(context.Context, *Message) error { return ErrPermanent })
		natstest.Eventually(t, "the group to skip all messages", func() bool {
			seqs, _ := ListSkipped(t.Context(), node, skipping)
			return len(seqs) == messages+1
		})
		stop()

		ctx := natstest.Within(t, 5*time.Minute)
		reads := []struct {
			name  string
			want  uint64
			count func() (uint64, error)
		}{
			{name: "the backlog of ReadLag", want: messages, count: func() (uint64, error) {
				lag, err := ReadLag(ctx, node, waiting)
				return lag.Behind, err
			}},
			{name: "the repeats of PlanReset", want: messages + 1, count: func() (uint64, error) {
				plan, err := PlanReset(ctx, node, skipping)
				return plan.Repeated, err
			}},
			{name: "the messages of RetrySkipped", want: messages + 1, count: func() (uint64, error) {
				return countRetryable(ctx, node, skipping)
			}},
		}

		b.cluster.Start(2)
		end := time.Now().Add(3 * time.Second)
		var readers sync.WaitGroup
		for _, read := range reads {
			readers.Go(func() {
				for ; time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
					if got, err := read.count(); got != read.want || err != nil {
						t.Errorf("%s = %d, %v, want %d", read.name, got, err, read.want)
						return
					}
				}
			})
		}
		readers.Wait()
	})
}
