package balance

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// A handover waits for its handlers, so their own requests must not wait for a handover: neither
// for that of their member, nor for that of another member whose handlers wait for theirs.
func TestHandlersCallKeysThatAreMoving(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, join joinFunc) {
		var members []*testMember
		for _, pid := range []string{"a", "b", "c"} {
			var self atomic.Pointer[testMember]
			var assigned [12]atomic.Bool
			mark := func(to bool) func(context.Context, []int) {
				return func(_ context.Context, partitions []int) {
					for _, p := range partitions {
						assigned[p].Store(to)
					}
				}
			}
			self.Store(join.group(t, pid, Config{
				Mode: StrictIndex, Partitions: len(assigned), OnAssign: mark(true), OnRevoke: mark(false),
				OnRequest: func(ctx context.Context, m *fabric.Message) (_ []byte, err error) {
					time.Sleep(time.Second)
					if len(m.Data) > 0 {
						_, err = self.Load().Request(ctx, string(m.Data), nil)
					}
					if !assigned[indexOfKey(KeyOf(m), len(assigned))].Load() {
						t.Errorf("%s handled %s after OnRevoke", pid, KeyOf(m))
					}
					return nil, err
				},
			}))
			members = append(members, self.Load())
		}
		time.Sleep(2 * time.Second)

		traffic, endTraffic := context.WithCancel(t.Context())
		var calls sync.WaitGroup
		calls.Go(func() {
			for i := 0; pause.For(traffic, 100*time.Millisecond) == nil; i++ {
				calls.Go(func() {
					if _, err := members[2].Request(t.Context(), fmt.Sprint("outer", i), fmt.Append(nil, "inner", i)); err != nil {
						t.Errorf("request %d: %v", i, err)
					}
				})
			}
		})
		time.Sleep(2 * time.Second)

		var drains sync.WaitGroup
		for _, m := range members[:2] {
			drains.Go(func() {
				if err := m.Drain(within(t, 8*time.Second), nil); err != nil {
					t.Errorf("Drain of %s: %v", m.node.PID(), err)
				}
			})
		}
		drains.Wait()
		endTraffic()
		calls.Wait()
	})
}
