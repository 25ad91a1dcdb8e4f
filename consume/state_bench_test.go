//go:build unix

package consume

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A stateLoad is a number of messages, which go to so many keys in turn.
type stateLoad struct {
	name           string
	messages, keys int
	// perSecond is the rate of a steady load, whose keys have all had a message. If it is 0, the
	// messages are a backlog.
	perSecond int
	// resumes means that other keys have states already when the process starts.
	resumes bool
}

// A counter counts the messages of each key of ORDERS. It calls counted after each message. stop
// returns when all counts are stored.
type counter func(b *testing.B, s *natstest.Server, counted func()) (stop func())

// BenchmarkState counts the messages of each key in two ways: with HandleState, and with a nats.go
// consumer that reads and updates a KV key for each message. It reports the processor time of the
// whole process, which includes the server, and the publisher of a steady load.
func BenchmarkState(b *testing.B) {
	for _, load := range []stateLoad{
		{name: "backlog", messages: 50_000, keys: 1000},
		{name: "steady", messages: 4000, keys: 1000, perSecond: 1000},
		{name: "new-keys", messages: 20_000, keys: 20_000},
		{name: "new-keys-after-restart", messages: 20_000, keys: 20_000, resumes: true},
	} {
		b.Run(load.name, func(b *testing.B) {
			var state, plain time.Duration
			for b.Loop() {
				state += load.cost(b, countWithState)
				plain += load.cost(b, countWithKV)
			}
			messages := float64(b.N * load.messages)
			b.ReportMetric(float64(state.Microseconds())/messages, "state-µs/msg")
			b.ReportMetric(float64(plain.Microseconds())/messages, "kv-µs/msg")
			b.ReportMetric(float64(plain)/float64(state), "x-kv")
		})
	}
}

// cost returns the processor time that a counter needs for the load, on a new server.
func (load stateLoad) cost(b *testing.B, count counter) time.Duration {
	s := natstest.Start(b)
	js := natstest.JetStream(b, s.Connect())
	natstest.CreateStream(b, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	var counted atomic.Int64
	sent := 0
	start := func() (stop func()) { return count(b, s, func() { counted.Add(1) }) }
	await := func() {
		for counted.Load() < int64(sent) {
			time.Sleep(5 * time.Millisecond)
		}
	}
	fill := func(prefix string, messages, keys int) {
		fillOrders(b, js, prefix, messages, keys)
		sent += messages
	}

	if load.resumes {
		fill("old", 1000, 1000)
		stop := start()
		await()
		stop()
	}
	if load.perSecond == 0 {
		fill("k", load.messages, load.keys)
		runtime.GC()
		before := processorTime(b)
		stop := start()
		await()
		stop()
		return processorTime(b) - before
	}

	fill("k", load.keys, load.keys)
	stop := start()
	await()
	time.Sleep(2 * DefaultSaveEvery)
	runtime.GC()
	before, began := processorTime(b), time.Now()
	for i := range load.messages {
		time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(load.perSecond))))
		natstest.Must(js.Publish(b.Context(), "orders.k"+strconv.Itoa(i%load.keys)+".new", nil))(b)
		sent++
	}
	await()
	stop()
	return processorTime(b) - before
}

func fillOrders(b *testing.B, js jetstream.JetStream, prefix string, messages, keys int) {
	for i := range messages {
		natstest.Must(js.PublishAsync(fmt.Sprintf("orders.%s%d.new", prefix, i%keys), nil, jetstream.WithStallWait(time.Minute)))(b)
	}
	<-js.PublishAsyncComplete()
}

func processorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	natstest.Check(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func countWithState(b *testing.B, s *natstest.Server, counted func()) (stop func()) {
	node := benchNode(b, s, "c")
	c := natstest.Must(Join(b.Context(), node, Config{Stream: "ORDERS", Group: "g", KeyToken: 2, State: true}))(b)
	ctx, cancel := context.WithCancel(b.Context())
	done := natstest.Go(func() error {
		return c.HandleState(ctx, func(_ context.Context, _ *Message, state *struct{ Orders int }) error {
			state.Orders++
			counted()
			return nil
		})
	})
	return func() {
		cancel()
		<-done
		node.Leave(b.Context())
	}
}

// countWithKV is exact too: each count names its last message, and is written by compare-and-set.
// It has as many workers as a member, and gives each key to one of them.
func countWithKV(b *testing.B, s *natstest.Server, counted func()) (stop func()) {
	ctx := b.Context()
	nc := s.Connect()
	js := natstest.JetStream(b, nc)
	totals := natstest.Must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "totals"}))(b)
	add := func(m jetstream.Msg) error {
		var total struct{ Sequence, Orders uint64 }
		var revision uint64
		entry, err := totals.Get(ctx, m.Subject())
		if err == nil {
			revision = entry.Revision()
			err = json.Unmarshal(entry.Value(), &total)
		}
		if err != nil && !errors.Is(err, jetstream.ErrKeyNotFound) {
			return err
		}
		meta, err := m.Metadata()
		if err != nil || meta.Sequence.Stream <= total.Sequence {
			return errors.Join(err, m.Ack())
		}

		total.Sequence = meta.Sequence.Stream
		total.Orders++
		data, _ := json.Marshal(total)
		if _, err := totals.Update(ctx, m.Subject(), data, revision); err != nil {
			return err
		}
		defer counted()
		return m.Ack()
	}

	var workers sync.WaitGroup
	queues := make([]chan jetstream.Msg, DefaultWorkers)
	for i := range queues {
		queues[i] = make(chan jetstream.Msg, 1000)
		workers.Go(func() {
			for m := range queues[i] {
				if err := add(m); err != nil {
					b.Error(err)
				}
			}
		})
	}
	consumer := natstest.Must(js.CreateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "plain"}))(b)
	consuming := natstest.Must(consumer.Consume(func(m jetstream.Msg) { queues[partitionOf(m.Subject(), len(queues))] <- m }))(b)
	return func() {
		consuming.Stop()
		<-consuming.Closed()
		for _, queue := range queues {
			close(queue)
		}
		workers.Wait()
		nc.Flush()
		nc.Close()
	}
}

// BenchmarkStateMemory gives a million keys a state. It reports how much heap the member then has,
// which is what its stop frees, and the size of the stream.
func BenchmarkStateMemory(b *testing.B) {
	const keys = 1_000_000
	heap := func() float64 {
		time.Sleep(15 * time.Second) // the server drops its caches
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc) / (1 << 20)
	}

	for b.Loop() {
		s := natstest.Start(b)
		js := natstest.JetStream(b, s.Connect())
		natstest.CreateStream(b, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
		var counted atomic.Int64
		stop := countWithState(b, s, func() { counted.Add(1) })
		fillOrders(b, js, "k", keys, keys)
		for counted.Load() < keys {
			time.Sleep(100 * time.Millisecond)
		}

		withMember := heap()
		stop()
		b.ReportMetric(withMember-heap(), "member-MiB")

		node := benchNode(b, s, "c")
		began := time.Now()
		count := natstest.Must(CountStates(b.Context(), node, Config{Group: "g"}))(b)
		if count.Keys != keys {
			b.Fatalf("%d keys have a state, want %d", count.Keys, keys)
		}
		b.ReportMetric(time.Since(began).Seconds(), "s-count")
		stream := natstest.Stream(b, js, ownOutput(node, "g").Stream)
		b.ReportMetric(float64(stream.CachedInfo().State.Bytes)/(1<<20), "stream-MiB")
		node.Leave(b.Context())
	}
}
