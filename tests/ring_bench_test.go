//go:build unix

package tests

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const ringSize, ringMessages = 1000, 1000

// A ring is ringSize members in this process, each of which forwards what it receives to the next. Member 0
// signals on returned instead.
type ring struct {
	send     func(data []byte) error // from member 0 to member 1
	returned chan struct{}           // capacity ringMessages
}

func natsRing(b *testing.B, s *natstest.Cluster) ring {
	r := ring{returned: make(chan struct{}, ringMessages)}
	for i := range ringSize {
		nc := natstest.Must(nats.Connect(s.URL()))(b)
		b.Cleanup(nc.Close)
		next := "ring." + strconv.Itoa((i+1)%ringSize)
		handle := func(m *nats.Msg) { _ = nc.Publish(next, m.Data) }
		if i == 0 {
			r.send = func(data []byte) error { return nc.Publish(next, data) }
			handle = func(*nats.Msg) { r.returned <- struct{}{} }
		}
		natstest.Subscribe(b, nc, "ring."+strconv.Itoa(i), handle)
		natstest.Flush(b, nc)
	}
	return r
}

func fabricRing(b *testing.B, s *natstest.Cluster) ring {
	r, ctx := ring{returned: make(chan struct{}, ringMessages)}, b.Context()
	nodes := make([]*fabric.Node, ringSize)
	var wg sync.WaitGroup
	for i := range nodes {
		wg.Go(func() {
			var err error
			if nodes[i], err = fabric.Join(ctx, nodetest.Config(s.URL(), fabric.PID(strconv.Itoa(i)), nodetest.WithLease(time.Minute))); err != nil {
				b.Error(err)
			}
		})
		if i == 0 {
			wg.Wait() // the first creates the bucket
		}
	}
	wg.Wait()
	if b.Failed() {
		b.FailNow()
	}
	b.Cleanup(func() { nodetest.Leave(b, nodes...) })
	for i, n := range nodes {
		natstest.Must(n.AwaitMembers(ctx, ringSize))(b)
		next := fabric.PID(strconv.Itoa((i + 1) % ringSize))
		handle := func(ctx context.Context, m *fabric.Message) ([]byte, error) { return nil, n.Send(ctx, next, m.Data) }
		if i == 0 {
			r.send = func(data []byte) error { return n.Send(ctx, next, data) }
			handle = func(context.Context, *fabric.Message) ([]byte, error) { r.returned <- struct{}{}; return nil, nil }
		}
		go func() { _ = n.Handle(ctx, 1, handle) }()
	}
	return r
}

// memoryMB returns the memory that the Go runtime holds from the system.
func memoryMB() float64 {
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	return float64(samples[0].Value.Uint64()-samples[1].Value.Uint64()) / 1e6
}

// BenchmarkRing passes 1000 messages of 32 bytes around a ring of 1000 members in one process, with the server in
// another. idle-MB is the process's memory after the members have joined and the garbage is collected, and
// peak-MB its maximum while the messages circulate.
func BenchmarkRing(b *testing.B) {
	for _, bb := range []struct {
		name  string
		start func(*testing.B, *natstest.Cluster) ring
	}{{"nats", natsRing}, {"fabric", fabricRing}} {
		b.Run(bb.name, func(b *testing.B) {
			r := bb.start(b, natstest.StartProcesses(b, 1))
			debug.FreeOSMemory()
			idle := memoryMB()
			peak, data := idle, make([]byte, 32)
			sample, timeout := time.Tick(20*time.Millisecond), natstest.Within(b, 5*time.Minute)
			for b.Loop() {
				for range ringMessages {
					natstest.Check(b, r.send(data))
				}
				for left := ringMessages; left > 0; {
					select {
					case <-r.returned:
						left--
					case <-sample:
						peak = max(peak, memoryMB())
					case <-timeout.Done():
						b.Fatalf("%d messages did not return", left)
					}
				}
			}
			b.ReportMetric(idle, "idle-MB")
			b.ReportMetric(max(peak, memoryMB()), "peak-MB")
		})
	}
}
