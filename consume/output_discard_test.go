package consume

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A reload waits for the handlers of its partition, so a handler that hangs must be canceled.
func TestHangingHandlerDoesNotHoldUpADiscardedPartition(t *testing.T) {
	natstest.Long(t)
	for name, disturb := range map[string]func(*deployment){
		"a late batch of a former owner": func(d *deployment) {
			part := partitionOf(keysOfOnePartition(1)[0], consumerecord.DefaultPartitions)
			subject := consumerecord.OutputSubject("bills.progress", part)
			stream := natstest.Stream(d.t, d.js, "BILLS")
			cursor := natstest.Must(stream.GetLastMsgForSubject(d.t.Context(), subject))(d.t)
			natstest.Must(d.js.Publish(d.t.Context(), cursor.Subject, cursor.Data))(d.t)
		},
		"a recreated output stream": func(d *deployment) {
			natstest.Check(d.t, d.js.DeleteStream(d.t.Context(), "BILLS"))
			d.output()
		},
	} {
		t.Run(name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				keys := keysOfOnePartition(2)
				hanging, healthy := keys[0], keys[1]
				var calls, lastAttempt atomic.Int64
				d.start("a", Config{Output: d.output(), Attempts: 5}, func(ctx context.Context, m *Message) error {
					if m.Key != hanging {
						return billData(ctx, m)
					}
					calls.Add(1)
					lastAttempt.Store(int64(m.Attempt))
					<-ctx.Done()
					return context.Cause(ctx)
				})
				d.send(hanging, healthy)
				time.Sleep(3 * time.Second)

				disturb(d)
				d.send(healthy)
				time.Sleep(30 * time.Second)

				if got := d.stored("bills.of." + healthy); !slices.Contains(got, "2") {
					t.Errorf("the healthy key has the outputs %q, want that of its new message too", got)
				}
				if got := calls.Load(); got != 2 {
					t.Errorf("the hanging message had %d calls, want 2", got)
				}
				if got := lastAttempt.Load(); got != 1 {
					t.Errorf("its last call was attempt %d, want 1", got)
				}
			})
		})
	}
}
