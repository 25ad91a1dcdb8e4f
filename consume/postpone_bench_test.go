package consume

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// BenchmarkBesidePostponed measures how many messages of 1,000 healthy keys a member with default
// settings handles in a second, while it keeps postponing other keys. Each round is a backlog that
// is published once those keys are postponed, so the rate includes publishing.
func BenchmarkBesidePostponed(b *testing.B) {
	for _, tt := range []struct {
		keys  int64
		delay time.Duration
	}{{keys: 0}, {keys: 10_000, delay: time.Hour}, {keys: 10_000, delay: time.Second}} {
		b.Run(fmt.Sprintf("keys=%d/delay=%v", tt.keys, tt.delay), func(b *testing.B) {
			s := natstest.Start(b)
			js := natstest.JetStream(b, s.Connect())
			natstest.CreateStream(b, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
			data := make([]byte, 128)
			publish := func(subject string) {
				natstest.Must(js.PublishAsync(subject, data, jetstream.WithStallWait(time.Minute)))(b)
			}

			node := benchNode(b, s, "c")
			defer node.Leave(context.Background())
			c := natstest.Must(Join(b.Context(), node, Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(b)
			defer c.Leave(context.Background())
			var postponedCalls, handled atomic.Int64
			roundDone := make(chan struct{}, 1) // a round begins only after the last one was received
			go c.Handle(b.Context(), func(_ context.Context, m *Message) error {
				if strings.HasPrefix(m.Key, "paused") {
					postponedCalls.Add(1)
					return Postpone(tt.delay)
				}
				if handled.Add(1)%benchMessages == 0 {
					roundDone <- struct{}{}
				}
				return nil
			})
			for i := range tt.keys {
				publish(fmt.Sprint("orders.paused", i))
			}
			natstest.Eventually(b, "the postponed keys", func() bool { return c.hasPartitions() && postponedCalls.Load() >= tt.keys })

			for b.Loop() {
				for i := range benchMessages {
					publish(fmt.Sprint("orders.healthy", i%1000))
				}
				<-roundDone
			}
			b.ReportMetric(benchMessages*float64(b.N)/b.Elapsed().Seconds(), "msg/s")
		})
	}
}
