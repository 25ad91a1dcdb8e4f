//go:build unix

package tests

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// These are the rows of BenchmarkCalls in which both sides do more than pass a message on.

// compute keeps a processor busy.
func compute(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
	}
}

// serveWithWork makes both receivers compute for each request. It returns a request of each side.
func (c *callBench) serveWithWork(work time.Duration) (plain, withFabric func() error) {
	natstest.Subscribe(c.b, c.plainReceiver, "plain", func(m *nats.Msg) {
		compute(work)
		m.Respond(m.Data)
	})
	natstest.Flush(c.b, c.plainReceiver)
	go c.receiver.Handle(c.ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		compute(work)
		return m.Data, nil
	})

	plain = func() error { return errorOf(c.plainSender.Request("plain", c.data, nodetest.WaitTimeout)) }
	return plain, func() error { return c.request("") }
}

// compareRequestsWithWork compares requests whose callers and handlers both compute.
func (c *callBench) compareRequestsWithWork(work time.Duration) {
	round := func(request func() error) func() {
		return func() { c.sendRequests(func(string) error { compute(work); return request() }) }
	}
	plain, withFabric := c.serveWithWork(work)
	compareRounds(c.b, round(plain), round(withFabric))
}

// compareRequestsAfterSends has one caller, who sends a message before each request.
func (c *callBench) compareRequestsAfterSends() {
	round := func(send, request func() error) func() {
		return func() {
			for range 1000 {
				natstest.Check(c.b, send())
				natstest.Check(c.b, request())
			}
		}
	}
	plain, withFabric := c.serveWithWork(0)
	compareRounds(c.b,
		round(func() error { return c.plainSender.Publish("plain", c.data) }, plain),
		round(func() error { return c.sender.Send(c.ctx, "receiver", c.data) }, withFabric))
}

type benchOrder struct {
	ID    int
	Buyer string
	Cents int
}

var sampleOrder = benchOrder{ID: 1, Buyer: "somebody", Cents: 1299}

// compareTypedSends compares typed.Send with plain messages in JSON.
func (c *callBench) compareTypedSends() {
	natstest.Subscribe(c.b, c.plainReceiver, "plain", func(m *nats.Msg) {
		natstest.Check(c.b, json.Unmarshal(m.Data, new(benchOrder)))
		c.count(c.ctx, nil)
	})
	natstest.Flush(c.b, c.plainReceiver)
	mux := typed.NewMux(typed.Config{})
	natstest.Check(c.b, typed.Handle(mux, func(context.Context, *typed.Message[benchOrder]) error { return errorOf(c.count(c.ctx, nil)) }))
	go c.receiver.Handle(c.ctx, 1, mux.Serve)

	plain := func() error {
		data, err := json.Marshal(&sampleOrder)
		if err != nil {
			return err
		}
		return c.plainSender.Publish("plain", data)
	}
	compareRounds(c.b,
		func() { c.sendBursts(plain) },
		func() { c.sendBursts(func() error { return typed.Send(c.ctx, c.sender, "receiver", sampleOrder) }) })
}

// compareTypedCalls compares typed.Call with plain requests and replies in JSON.
func (c *callBench) compareTypedCalls() {
	natstest.Subscribe(c.b, c.plainReceiver, "plain", func(m *nats.Msg) {
		var order benchOrder
		if json.Unmarshal(m.Data, &order) == nil {
			data, _ := json.Marshal(&order) // it was JSON before
			m.Respond(data)
		}
	})
	natstest.Flush(c.b, c.plainReceiver)
	mux := typed.NewMux(typed.Config{})
	natstest.Check(c.b, typed.HandleCall(mux, func(_ context.Context, m *typed.Message[benchOrder]) (benchOrder, error) { return m.Value, nil }))
	go c.receiver.Handle(c.ctx, 1, mux.Serve)

	plain := func(string) error {
		data, _ := json.Marshal(&sampleOrder) // it has only numbers and text
		reply, err := c.plainSender.Request("plain", data, nodetest.WaitTimeout)
		if err != nil {
			return err
		}
		return json.Unmarshal(reply.Data, new(benchOrder))
	}
	withFabric := func(string) error {
		return errorOf(typed.Call[benchOrder, benchOrder](c.ctx, c.sender, "receiver", sampleOrder))
	}
	compareRounds(c.b, func() { c.sendRequests(plain) }, func() { c.sendRequests(withFabric) })
}

// BenchmarkReplyLatency shows what batching costs a reply. Sixteen callers share one handler that
// computes for 1 ms. The metrics are the 99th percentiles of all rounds, which alternate.
func BenchmarkReplyLatency(b *testing.B) {
	const callers, calls = 16, 20
	plain, withFabric := newCallBench(b).serveWithWork(time.Millisecond)
	round := func(request func() error) []time.Duration {
		took := make([]time.Duration, callers*calls)
		var wg sync.WaitGroup
		for own := range slices.Chunk(took, calls) {
			wg.Go(func() {
				for i := range own {
					began := time.Now()
					if err := request(); err != nil {
						b.Error(err)
					}
					own[i] = time.Since(began)
				}
			})
		}
		wg.Wait()
		return took
	}

	var plainTook, fabricTook []time.Duration
	for b.Loop() {
		plainTook = append(plainTook, round(plain)...)
		fabricTook = append(fabricTook, round(withFabric)...)
	}
	for unit, took := range map[string][]time.Duration{"raw-p99-ms": plainTook, "p99-ms": fabricTook} {
		slices.Sort(took)
		b.ReportMetric(took[len(took)*99/100].Seconds()*1000, unit)
	}
}
