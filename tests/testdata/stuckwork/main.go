// Command stuckwork writes a store with two jobs, and a consumer group that has an output and a
// stuck key. It uses only what release 0.2.0 has, so every later one can build it.
// upgrade_store_stuck_test.go runs it, and continues its work with this build.
//
//	stuckwork -dir DIR -lease 2s -period 24h
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
)

var (
	dir    = flag.String("dir", "", "the store")
	lease  = flag.Duration("lease", 0, "the node's lease")
	period = flag.Duration("period", 0, "the period of the jobs")
)

func main() {
	flag.Parse()
	if *dir == "" {
		log.Fatal("name the store with -dir")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	server := must(embedded.Start(ctx, embedded.Config{Addr: "127.0.0.1:0", StoreDir: *dir}))
	node := must(fabric.Join(ctx, fabric.Config{Cluster: "t", PID: "worker", URL: server.ClientURL(), Lease: *lease}))
	js := must(jetstream.New(must(server.Connect())))

	runJobs(ctx, node)
	billOrders(ctx, node, js)

	js.Conn().Close()
	expect(node.Leave(ctx), nil)
	expect(server.Shutdown(ctx), nil)
}

// runJobs finishes one job, and interrupts another.
func runJobs(ctx context.Context, node *fabric.Node) {
	job := func(name string) *election.Election {
		return must(election.New(node, election.Config{Name: name}))
	}
	must(job("succeeded").Once(ctx, *period, func(context.Context, *election.Term) error { return nil }))

	attempt, interrupt := context.WithCancel(ctx)
	_, err := job("interrupted").Once(attempt, *period, func(ctx context.Context, _ *election.Term) error {
		interrupt()
		<-ctx.Done()
		return ctx.Err()
	})
	expect(err, context.Canceled)
}

// billOrders stores the outputs of the messages 1, 3 and 5. Message 2 keeps failing, and 4 waits
// behind it. 6 and 7 arrive after the member has left.
func billOrders(ctx context.Context, node *fabric.Node, js jetstream.JetStream) {
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}))
	bills := must(js.CreateStream(ctx, jetstream.StreamConfig{
		Name: "BILLS", Subjects: []string{"bills.>"}, AllowAtomicPublish: true, AllowRollup: true,
	}))
	publish := func(keys ...string) {
		for _, key := range keys {
			must(js.Publish(ctx, "orders."+key, nil))
		}
	}
	publish("alice", "bob", "alice", "bob", "carol")

	member := must(consume.Join(ctx, node, consume.Config{
		Stream: "ORDERS", Group: "bills", KeyToken: 2, Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"},
	}))
	handling, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		const outputs = "bills.sent"
		for member.Stats().Failures < 2 || must(bills.Info(ctx, jetstream.WithSubjectFilter(outputs))).State.Subjects[outputs] < 3 {
			time.Sleep(100 * time.Millisecond)
		}
	}()
	err := member.Handle(handling, func(_ context.Context, m *consume.Message) error {
		if m.Sequence == 2 {
			return errors.New("no address")
		}
		m.Publish("bills.sent", fmt.Append(nil, m.Sequence))
		return nil
	})
	expect(err, context.Canceled)
	expect(member.Leave(ctx), nil)
	publish("alice", "bob")
}

func expect(err, want error) {
	if !errors.Is(err, want) {
		log.Panicf("got the error %v, want %v", err, want)
	}
}

func must[T any](v T, err error) T {
	expect(err, nil)
	return v
}
