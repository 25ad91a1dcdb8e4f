package balance_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// BenchmarkRun starts and stops the calls for all partitions of a new strict group on one member. The
// start includes joining the group, and the stop includes leaving it.
func BenchmarkRun(b *testing.B) {
	for _, partitions := range []int{1000, 10_000, 30_000} {
		b.Run(fmt.Sprint("partitions=", partitions), func(b *testing.B) {
			node := fabrictest.New(b).Join("a", func(c *fabric.Config) { c.Logger = nil })
			var starting, stopping time.Duration
			for n := 0; b.Loop(); n++ {
				cfg := balance.Config{Group: fmt.Sprint("g", n), Partitions: partitions, Mode: balance.StrictIndex, Settle: time.Millisecond}
				ctx, cancel := context.WithCancel(b.Context())
				var started sync.WaitGroup
				started.Add(partitions)

				began := time.Now()
				result := natstest.Go(func() error {
					return balance.Run(ctx, node, cfg, func(ctx context.Context, _ *balance.Task) error {
						started.Done()
						<-ctx.Done()
						return nil
					})
				})
				started.Wait()
				starting += time.Since(began)

				began = time.Now()
				cancel()
				<-result
				stopping += time.Since(began)
			}
			calls := float64(b.N * partitions)
			b.ReportMetric(float64(starting.Microseconds())/calls, "µs/start")
			b.ReportMetric(float64(stopping.Microseconds())/calls, "µs/stop")
		})
	}
}
