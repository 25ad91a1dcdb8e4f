//go:build unix

package tests

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// BenchmarkCalls compares the ways to send and handle messages of 16 bytes with plain nats.go,
// through a server in its own process. x-raw is the relative throughput, and x-raw-cpu the messages
// for the same processor time of sender and receiver. Both are medians of alternating rounds.
func BenchmarkCalls(b *testing.B) {
	trace := nats.Header{"traceparent": {"00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"}}
	run := func(name string, compare func(*callBench)) {
		b.Run(name, func(b *testing.B) { compare(newCallBench(b)) })
	}

	run("send", func(c *callBench) {
		go c.receiver.Handle(c.ctx, 1, c.count)
		c.compareBursts(fabric.Message{To: "receiver"})
	})
	run("send-fast", func(c *callBench) {
		go c.receiver.Handle(c.ctx, 1, c.count)
		c.compareBursts(fabric.Message{To: "receiver", Mode: fabric.Fast})
	})
	run("broadcast", func(c *callBench) { c.compareBroadcasts(fabric.Message{To: fabric.Everyone}) })
	run("broadcast-fast", func(c *callBench) { c.compareBroadcasts(fabric.Message{To: fabric.Everyone, Mode: fabric.Fast}) })
	run("typed-send", (*callBench).compareTypedSends)
	run("typed-call", (*callBench).compareTypedCalls)
	run("send-by-key", func(c *callBench) {
		go c.receiver.HandleByKey(c.ctx, callBenchWorkers, c.nextKey, c.count)
		c.compareBursts(fabric.Message{To: "receiver"})
	})
	run("topic", func(c *callBench) {
		go c.receiver.HandleTopic(c.ctx, "prices", 1, c.count)
		c.compareBursts(fabric.Message{Topic: "prices"})
	})
	run("topic-traced", func(c *callBench) {
		go c.receiver.HandleTopic(c.ctx, "prices", 1, c.count)
		c.compareBursts(fabric.Message{Topic: "prices", Header: trace})
	})
	run("request", func(c *callBench) {
		go c.receiver.Handle(c.ctx, 1, c.echo)
		c.compareRequests("", c.request)
	})
	run("request-15us", func(c *callBench) { c.compareRequestsWithWork(15 * time.Microsecond) })
	run("request-100us", func(c *callBench) { c.compareRequestsWithWork(100 * time.Microsecond) })
	run("request-after-send", (*callBench).compareRequestsAfterSends)
	run("request-by-key", func(c *callBench) {
		go c.receiver.HandleByKey(c.ctx, callBenchWorkers, c.nextKey, c.echo)
		c.compareRequests("", c.request)
	})
	run("anycast", func(c *callBench) {
		go c.receiver.Serve(c.ctx, "echo", 1, c.echo)
		c.compareRequests("echo", func(string) error {
			_, err := c.sender.Anycast(c.ctx, "echo", c.data)
			return err
		})
	})
	run("group-request", func(c *callBench) { c.compareGroupRequests(balance.Overlap) })
	run("group-request-strict", func(c *callBench) { c.compareGroupRequests(balance.StrictIndex) })
}

const (
	// callBenchWorkers is the number of concurrent requests, and of the workers of HandleByKey.
	callBenchWorkers = 64
	// callBenchBurst is the number of messages in a burst. Two bursts fit into a handler's queue.
	callBenchBurst = 4000
)

// A callBench has two nodes and two plain connections on one server.
type callBench struct {
	b                          *testing.B
	ctx                        context.Context
	server                     *natstest.Cluster
	sender, receiver           *fabric.Node
	plainSender, plainReceiver *nats.Conn
	data                       []byte
	receivers                  int64 // of each message of a burst

	keys, received atomic.Int64
	burstReceived  chan struct{} // never full, because at most two bursts are in flight
}

func newCallBench(b *testing.B) *callBench {
	s := natstest.StartProcesses(b, 1)
	return &callBench{
		b:             b,
		ctx:           b.Context(),
		server:        s,
		receivers:     1,
		receiver:      nodetest.Join(b, s.URL(), "receiver", nodetest.WithLease(time.Minute)),
		sender:        nodetest.Join(b, s.URL(), "sender", nodetest.WithLease(time.Minute)),
		plainSender:   s.Connect(nats.SkipSubjectValidation()),
		plainReceiver: s.Connect(nats.SkipSubjectValidation()),
		data:          make([]byte, 16),
		burstReceived: make(chan struct{}, 2),
	}
}

func (c *callBench) echo(_ context.Context, m *fabric.Message) ([]byte, error) { return m.Data, nil }

// nextKey spreads messages evenly over 100 keys.
func (c *callBench) nextKey(*fabric.Message) string { return strconv.FormatInt(c.keys.Add(1)%100, 10) }

// count is a handler that signals the end of each burst.
func (c *callBench) count(context.Context, *fabric.Message) ([]byte, error) {
	if c.received.Add(1)%(c.receivers*callBenchBurst) == 0 {
		c.burstReceived <- struct{}{}
	}
	return nil, nil
}

func (c *callBench) request(string) error {
	_, err := c.sender.Request(c.ctx, "receiver", c.data)
	return err
}

// compareBursts compares messages like m with plain ones that have the same header.
func (c *callBench) compareBursts(m fabric.Message) {
	m.Data = c.data
	plain := &nats.Msg{Subject: "plain", Header: m.Header, Data: m.Data}
	natstest.Subscribe(c.b, c.plainReceiver, plain.Subject, func(*nats.Msg) { c.count(c.ctx, nil) })
	natstest.Flush(c.b, c.plainReceiver)

	compareRounds(c.b,
		func() { c.sendBursts(func() error { return c.plainSender.PublishMsg(plain) }) },
		func() { c.sendBursts(func() error { return c.sender.SendMsg(c.ctx, &m) }) })
}

// compareBroadcasts is compareBursts with further members and plain subscribers.
func (c *callBench) compareBroadcasts(m fabric.Message) {
	c.receivers = broadcastReceivers
	go c.receiver.Handle(c.ctx, 1, c.count)
	for i := range broadcastReceivers - 1 {
		go nodetest.Join(c.b, c.server.URL(), nodetest.NumberedPID(i), nodetest.WithLease(time.Minute)).Handle(c.ctx, 1, c.count)
		nc := c.server.Connect(nats.SkipSubjectValidation())
		natstest.Subscribe(c.b, nc, "plain", func(*nats.Msg) { c.count(c.ctx, nil) })
		natstest.Flush(c.b, nc)
	}

	natstest.Must(c.sender.AwaitMembers(c.ctx, broadcastReceivers+1))(c.b)
	c.compareBursts(m)
}

// sendBursts sends one round. Each burst is sent while the previous one is being received.
func (c *callBench) sendBursts(send func() error) {
	const bursts = 25
	for i := range bursts {
		for range callBenchBurst {
			if err := send(); err != nil {
				c.b.Fatal(err)
			}
		}
		if i > 0 {
			c.awaitBurst()
		}
	}
	c.awaitBurst()
}

func (c *callBench) awaitBurst() {
	select {
	case <-c.burstReceived:
	case <-time.After(nodetest.WaitTimeout):
		c.b.Fatalf("received %d messages, want a multiple of %d", c.received.Load(), callBenchBurst)
	}
}

// compareRequests compares request with plain requests, whose responder may be in a queue group.
func (c *callBench) compareRequests(queueGroup string, request func(key string) error) {
	natstest.Must(c.plainReceiver.QueueSubscribe("plain", queueGroup, func(m *nats.Msg) { m.Respond(m.Data) }))(c.b)
	plain := func(string) error {
		_, err := c.plainSender.Request("plain", c.data, nodetest.WaitTimeout)
		return err
	}
	natstest.Flush(c.b, c.plainReceiver)

	compareRounds(c.b, func() { c.sendRequests(plain) }, func() { c.sendRequests(request) })
}

// compareGroupRequests compares plain requests with those to a group whose only member is the receiver.
func (c *callBench) compareGroupRequests(mode balance.Mode) {
	cfg := balance.Config{
		Group: "carts", Partitions: 64, Mode: mode, OnRequest: c.echo,
		OnRevoke: func(context.Context, []int) {}, // a strict mode requires it
	}
	natstest.Must(balance.Join(c.ctx, c.receiver, cfg))(c.b)
	group := natstest.Must(balance.Observe(c.ctx, c.sender, balance.Config{Group: "carts"}))(c.b)

	c.compareRequests("", func(key string) error {
		_, err := group.Request(c.ctx, key, c.data)
		return err
	})
}

// sendRequests makes one round of concurrent requests, each with a key of its own.
func (c *callBench) sendRequests(request func(key string) error) {
	const calls = 200
	var wg sync.WaitGroup
	for caller := range callBenchWorkers {
		wg.Go(func() {
			for i := range calls {
				if err := request(strconv.Itoa(caller*calls + i)); err != nil {
					c.b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}

// compareRounds alternates the two rounds, and reports the medians of their ratios.
func compareRounds(b *testing.B, plain, withFabric func()) {
	plain() // this warm-up also gives the node's handler time to subscribe
	withFabric()

	var wall, cpu []float64
	for b.Loop() {
		plainWall, plainCPU := timeCall(plain)
		fabricWall, fabricCPU := timeCall(withFabric)
		wall = append(wall, plainWall/fabricWall)
		cpu = append(cpu, plainCPU/fabricCPU)
	}

	slices.Sort(wall)
	slices.Sort(cpu)
	b.ReportMetric(wall[len(wall)/2], "x-raw")
	b.ReportMetric(cpu[len(cpu)/2], "x-raw-cpu")
}
