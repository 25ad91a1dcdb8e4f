//go:build unix

package balance_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// BenchmarkRequest compares Group.Request from 64 callers with Node.Request, and with requests of
// plain nats.go that have no header. They take turns, over TCP to a server in this process. x-raw
// and x-node are its relative throughputs, and the same with -cpu per processor time.
func BenchmarkRequest(b *testing.B) {
	s := natstest.Start(b)
	ctx := b.Context()
	join := func(pid fabric.PID) *fabric.Node {
		n := natstest.Must(fabric.Join(ctx, fabric.Config{Cluster: "bench", PID: pid, URL: s.URL()}))(b)
		b.Cleanup(func() { n.Leave(natstest.Within(b, 10*time.Second)) })
		return n
	}
	echo := func(_ context.Context, m *fabric.Message) ([]byte, error) { return m.Data, nil }
	caller, owner := join("caller"), join("owner")
	go owner.Handle(ctx, 1, echo)
	natstest.Must(balance.Join(ctx, owner, balance.Config{Group: "carts", Partitions: 64, OnRequest: echo}))(b)
	group := natstest.Must(balance.Observe(ctx, caller, balance.Config{Group: "carts"}))(b)
	client, responder := natstest.Dial(b, s.URL(), nats.SkipSubjectValidation()), natstest.Dial(b, s.URL(), nats.SkipSubjectValidation())
	natstest.Subscribe(b, responder, "raw", func(m *nats.Msg) { m.Respond(m.Data) })
	natstest.Flush(b, responder)

	data := make([]byte, 16)
	byKey := func(key string) error { _, err := group.Request(ctx, key, data); return err }
	others := map[string]func(string) error{
		"x-raw":  func(string) error { _, err := client.Request("raw", data, time.Minute); return err },
		"x-node": func(string) error { _, err := caller.Request(ctx, "owner", data); return err },
	}
	timeRequests(b, byKey) // waits until the group has an owner
	ratios := map[string][]float64{}
	for b.Loop() {
		wall, cpu := timeRequests(b, byKey)
		for name, request := range others {
			otherWall, otherCPU := timeRequests(b, request)
			ratios[name] = append(ratios[name], otherWall.Seconds()/wall.Seconds())
			ratios[name+"-cpu"] = append(ratios[name+"-cpu"], otherCPU.Seconds()/cpu.Seconds())
		}
	}
	for name, rounds := range ratios {
		slices.Sort(rounds)
		b.ReportMetric(rounds[len(rounds)/2], name)
	}
}

// timeRequests makes a round of concurrent requests, each with a key of its own.
func timeRequests(b *testing.B, request func(key string) error) (wall, cpu time.Duration) {
	const callers, calls = 64, 300
	began, cpuBefore := time.Now(), processorTime(b)
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for i := range calls {
				if err := request(strconv.Itoa(caller*calls + i)); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	return time.Since(began), processorTime(b) - cpuBefore
}

func processorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	natstest.Check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
