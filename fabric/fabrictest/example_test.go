package fabrictest_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/fabric/middleware"
)

// runBilling serves the service "invoice" while node is the leader. Each reply is the next invoice number.
func runBilling(ctx context.Context, node *fabric.Node) error {
	e, err := election.New(node, election.Config{Name: "billing"})
	if err != nil {
		return err
	}
	return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
		stored, err := term.Get(ctx, "last")
		if err != nil {
			return err
		}
		last, _ := strconv.Atoi(string(stored)) // 0 in the first term
		return node.Serve(ctx, "invoice", 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
			last++
			number := []byte(strconv.Itoa(last))
			return number, term.Put(ctx, "last", number)
		})
	})
}

// leaderClient sends requests to a service that only the leader serves, and retries them through a failover.
//
// All three settings are needed. Unanswered also retries a request that the old leader received but never answered, so
// the handler must tolerate duplicates. Timeout ends such an attempt, which would otherwise use up the caller's whole
// deadline. And the attempts must last longer than a lease, because there is no leader until the old one's has expired.
func leaderClient(node *fabric.Node) *middleware.Peer {
	return middleware.Wrap(middleware.Services{Node: node},
		middleware.Retry{Tries: 20, If: middleware.Unanswered}, middleware.Timeout{After: time.Second})
}

// A client reaches the leader before and after a crash.
func Example_failover() {
	t, done := newExampleT() // in a test, use its own t, inside FakeTime
	defer done()

	f := fabrictest.New(t)
	for _, pid := range []fabric.PID{"a", "b", "c"} {
		node, result := f.Join(pid), make(chan error, 1)
		go func() { result <- runBilling(t.Context(), node) }()
		t.Cleanup(func() { // a crashed node reports ErrClosed
			if err := <-result; !errors.Is(err, context.Canceled) && !errors.Is(err, fabric.ErrClosed) {
				t.Fatal(err)
			}
		})
	}
	client := leaderClient(f.Join("client"))

	before, err := client.Request(t.Context(), "invoice", nil)
	if err != nil {
		t.Fatal(err)
	}
	f.Crash(before.From)
	after, err := client.Request(t.Context(), "invoice", nil)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println("a new leader replied:", after.From != before.From)
	// Output: a new leader replied: true
}

// A consumer group handles a message that the test has published.
func ExampleFabric_JetStream() {
	t, done := newExampleT() // in a test, use its own t
	defer done()

	f := fabrictest.New(t)
	js := f.JetStream()
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "orders.ada", []byte("an apple")); err != nil {
		t.Fatal(err)
	}
	c, err := consume.Join(t.Context(), f.Join("a"), consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2})
	if err != nil {
		t.Fatal(err)
	}
	handled := make(chan string, 1)
	go c.Handle(t.Context(), func(_ context.Context, m *consume.Message) error {
		handled <- m.Key + " ordered " + string(m.Data)
		return nil
	})
	fmt.Println(<-handled)
	// Output: ada ordered an apple
}

// Code that joins by itself gets its settings from Config.
func ExampleFabric_Config() {
	t, done := newExampleT() // in a test, use its own t
	defer done()

	f := fabrictest.New(t)
	ctx := t.Context()
	node, err := fabric.Join(ctx, f.Config("web-1"))
	if err != nil {
		t.Fatal(err)
	}
	defer node.Leave(ctx)
	fmt.Println(node.PID(), "has joined", node.Cluster())
	// Output: web-1 has joined test
}
