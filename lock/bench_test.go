package lock_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// BenchmarkAcquire measures one acquisition and release, with the server in the same process.
func BenchmarkAcquire(b *testing.B) {
	oneName := func(int64) string { return "x" }
	for _, tt := range []struct {
		name              string
		nodes, goroutines int
		lockName          func(turn int64) string
	}{
		{"uncontended", 1, 1, oneName},
		{"handover", 50, 50, oneName},
		{"new-names", 1, 64, func(turn int64) string { return fmt.Sprint("order-", turn) }},
	} {
		b.Run(tt.name, func(b *testing.B) {
			s := natstest.Start(b)
			var lockers []*lock.Locker
			for i := range tt.nodes {
				cfg := fabric.Config{Cluster: "c", PID: fabric.PID(fmt.Sprint("c", i)), URL: s.URL(), Guest: true}
				node := natstest.Must(fabric.Join(b.Context(), cfg))(b)
				defer node.Leave(natstest.Within(b, time.Hour))
				lockers = append(lockers, natstest.Must(lock.New(node, mutex))(b))
			}

			b.ReportAllocs()
			b.ResetTimer()
			var turns atomic.Int64
			var wg sync.WaitGroup
			for i := range tt.goroutines {
				wg.Go(func() {
					for turn := turns.Add(1); turn <= int64(b.N); turn = turns.Add(1) {
						held, err := lockers[i%tt.nodes].Acquire(b.Context(), tt.lockName(turn))
						if err == nil {
							err = held.Release(b.Context())
						}
						if err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			wg.Wait()
			b.StopTimer()
		})
	}
}
