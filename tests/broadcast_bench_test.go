//go:build unix

package tests

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const broadcastReceivers = 4

// BenchmarkBroadcast compares the broadcasts that wait for their outcome with plain nats.go that
// waits too. Messages have 128 bytes, and the metrics are those of BenchmarkCalls.
func BenchmarkBroadcast(b *testing.B) {
	for _, mode := range []fabric.Mode{fabric.Acked, fabric.Durable} {
		for _, callers := range []int{1, 64} {
			b.Run(fmt.Sprint(mode, "/", callers), func(b *testing.B) {
				bb := &broadcastBench{b: b, server: natstest.StartProcesses(b, 1), callers: callers, data: make([]byte, 128)}
				plain := bb.plainAcked
				if mode == fabric.Durable {
					plain = bb.plainDurable
				}
				compareRounds(b, bb.round(plain()), bb.round(bb.withFabric(mode)))
			})
		}
	}
}

// A broadcastBench sets up the two sides of BenchmarkBroadcast on one server.
type broadcastBench struct {
	b          *testing.B
	server     *natstest.Cluster
	callers    int
	data       []byte
	deliveries sync.WaitGroup // that the current round still waits for
}

// A broadcastFunc makes one broadcast for the caller with this index.
type broadcastFunc func(caller int) error

// round returns a function that makes broadcasts, and waits until all receivers have them.
func (bb *broadcastBench) round(broadcast broadcastFunc) func() {
	const calls = 1024
	return func() {
		bb.deliveries.Add(calls * broadcastReceivers)
		var wg sync.WaitGroup
		for caller := range bb.callers {
			wg.Go(func() {
				for range calls / bb.callers {
					if err := broadcast(caller); err != nil {
						bb.b.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		if bb.b.Failed() {
			bb.b.FailNow()
		}
		bb.deliveries.Wait()
	}
}

func (bb *broadcastBench) withFabric(mode fabric.Mode) broadcastFunc {
	ctx := bb.b.Context()
	for i := range broadcastReceivers {
		n := nodetest.Join(bb.b, bb.server.URL(), nodetest.NumberedPID(i), nodetest.WithLease(time.Minute), func(c *fabric.Config) {
			c.Mailbox.On = mode == fabric.Durable
		})
		go n.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
			bb.deliveries.Done()
			return nil, nil
		})
	}

	sender := nodetest.Join(bb.b, bb.server.URL(), "sender", nodetest.WithLease(time.Minute))
	return func(int) error {
		return sender.SendMsg(ctx, &fabric.Message{To: fabric.Everyone, Mode: mode, Data: bb.data})
	}
}

// plainAcked publishes once, and waits for a reply from each subscriber.
func (bb *broadcastBench) plainAcked() broadcastFunc {
	for range broadcastReceivers {
		nc := bb.server.Connect()
		natstest.Subscribe(bb.b, nc, "plain", func(m *nats.Msg) {
			m.Respond(nil)
			bb.deliveries.Done()
		})
		natstest.Flush(bb.b, nc)
	}

	nc := bb.server.Connect()
	var replies []*nats.Subscription
	for range bb.callers {
		replies = append(replies, natstest.Must(nc.SubscribeSync(nc.NewInbox()))(bb.b))
	}
	return func(caller int) error {
		err := nc.PublishRequest("plain", replies[caller].Subject, bb.data)
		for i := 0; i < broadcastReceivers && err == nil; i++ {
			_, err = replies[caller].NextMsg(nodetest.WaitTimeout)
		}
		return err
	}
}

// plainDurable stores one copy, which a consumer of each receiver acknowledges.
func (bb *broadcastBench) plainDurable() broadcastFunc {
	ctx, js := bb.b.Context(), natstest.JetStream(bb.b, bb.server.Connect())
	natstest.CreateStream(bb.b, js, jetstream.StreamConfig{Name: "plain", Retention: jetstream.InterestPolicy})
	for i := range broadcastReceivers {
		receiver := natstest.JetStream(bb.b, bb.server.Connect())
		consumer := natstest.Must(receiver.CreateConsumer(ctx, "plain", jetstream.ConsumerConfig{Durable: fmt.Sprint(i)}))(bb.b)
		consuming := natstest.Must(consumer.Consume(func(m jetstream.Msg) {
			m.Ack()
			bb.deliveries.Done()
		}))(bb.b)
		bb.b.Cleanup(consuming.Stop)
	}
	return func(int) error { return errorOf(js.Publish(ctx, "plain", bb.data)) }
}
