//go:build unix

package tests

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// BenchmarkRequestProcess makes requests of 16 bytes, one at a time, through a server in its own process. x-raw is
// the throughput relative to nats.go, and x-raw-cpu the requests for the same CPU time of requester and responder.
// Both are medians of rounds that alternate.
func BenchmarkRequestProcess(b *testing.B) {
	const round = 1000
	s, ctx, data := natstest.StartProcesses(b, 1), b.Context(), make([]byte, 16)
	requester, responder := s.Connect(), s.Connect()
	natstest.Subscribe(b, responder, "raw.echo", func(m *nats.Msg) { _ = m.Respond(m.Data) })
	natstest.Flush(b, responder)
	tx, rx := nodetest.Join(b, s.URL(), "tx"), nodetest.Join(b, s.URL(), "rx")
	natstest.Must(tx.AwaitMembers(ctx, 2))(b)
	go func() {
		_ = rx.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { return m.Data, nil })
	}()
	var wall, cpu []float64
	for b.Loop() {
		rawWall, rawCPU := timeCall(func() {
			for range round {
				if _, err := requester.Request("raw.echo", data, 5*time.Second); err != nil {
					b.Fatal(err)
				}
			}
		})
		nodeWall, nodeCPU := timeCall(func() {
			for range round {
				if _, err := tx.Request(ctx, "rx", data); err != nil {
					b.Fatal(err)
				}
			}
		})
		wall, cpu = append(wall, rawWall/nodeWall), append(cpu, rawCPU/nodeCPU)
	}
	slices.Sort(wall)
	slices.Sort(cpu)
	b.ReportMetric(wall[len(wall)/2], "x-raw")
	b.ReportMetric(cpu[len(cpu)/2], "x-raw-cpu")
}
