// Package tests is what no single package can test: loads, server clusters, real
// processes, and the architecture itself. It runs in real time, against real
// servers, on the loopback interface. docs/TESTING.md says how to run the tests that
// take long.
package tests

import (
	"context"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// patience bounds every wait for something that normally takes well under a second.
const patience = time.Minute

// within returns a context that ends with the test, and after d at the latest.
func within(t testing.TB, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// pauseFor waits for d, or until ctx ends.
func pauseFor(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}

// join joins the fabric "t" at url. The node leaves at the end of the test.
func join(t testing.TB, url string, pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	cfg := fabric.Config{Cluster: "t", PID: pid, URL: url}
	for _, f := range tune {
		f(&cfg)
	}
	n, err := fabric.Join(within(t, patience), cfg)
	if err != nil {
		t.Fatalf("join as %s: %v", pid, err)
	}
	t.Cleanup(func() { leave(t, n) })
	return n
}

// leave ends a node, also at the end of a test that has failed.
func leave(t testing.TB, nodes ...*fabric.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), patience)
	defer cancel()
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			if err := n.Leave(ctx); err != nil && n.Context().Err() == nil {
				t.Errorf("%s leaves: %v", n.PID(), err)
			}
		})
	}
	wg.Wait()
}

// joinMany joins so many nodes at once, named 0, 1, 2...
func joinMany(t testing.TB, url string, count int, tune ...func(*fabric.Config)) []*fabric.Node {
	t.Helper()
	ctx := within(t, patience+time.Duration(count)*100*time.Millisecond) // ten seconds of CPU for a thousand
	nodes := make([]*fabric.Node, count)
	errs := make([]error, count)
	var wg sync.WaitGroup
	for i := range nodes {
		wg.Go(func() {
			cfg := fabric.Config{Cluster: "t", PID: number(i), URL: url}
			for _, f := range tune {
				f(&cfg)
			}
			nodes[i], errs[i] = fabric.Join(ctx, cfg)
		})
	}
	wg.Wait()
	joined := nodes[:0:0]
	for _, n := range nodes {
		if n != nil {
			joined = append(joined, n)
		}
	}
	t.Cleanup(func() { leave(t, joined...) })
	for i, err := range errs {
		if err != nil {
			t.Fatalf("join as %d: %v", i, err)
		}
	}
	return nodes
}

// awaitView returns the first view of n that ok accepts.
func awaitView(t testing.TB, n *fabric.Node, ok func(fabric.View) bool) fabric.View {
	t.Helper()
	v, err := viewOf(within(t, patience), n, ok)
	if err != nil {
		t.Fatalf("view of %s has %d members at epoch %d: %v", n.PID(), len(v.Members), v.Epoch, err)
	}
	return v
}

func viewOf(ctx context.Context, n *fabric.Node, ok func(fabric.View) bool) (fabric.View, error) {
	for _, err := range n.Changes(ctx) {
		if v := n.View(); err != nil || ok(v) {
			return v, err
		}
	}
	return n.View(), nil
}

// members accepts a view of so many members.
func members(count int) func(fabric.View) bool {
	return func(v fabric.View) bool { return len(v.Members) == count }
}

func number(i int) fabric.PID { return fabric.PID(strconv.Itoa(i)) }

// must is for the steps of a set-up that fail only if the test or the machine is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// eventually calls ok until it returns true. It is for what sends no event.
func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for began := time.Now(); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > patience {
			t.Fatalf("not within %v: %s", patience, what)
		}
	}
}

// over has a node reach its server over link, as it must in fake time.
func over(link *natstest.Link) func(*fabric.Config) {
	return func(c *fabric.Config) { c.NATS = append(natstest.FastOptions(), nats.InProcessServer(link)) }
}

// ballot returns the node's part in the election billing.
func ballot(n *fabric.Node) *election.Election {
	return must(election.New(n, election.Config{Name: "billing"}))
}

// campaign returns when e leads.
func campaign(t *testing.T, e *election.Election) *election.Term {
	t.Helper()
	term, err := e.Campaign(within(t, 5*patience))
	if err != nil {
		t.Fatal(err)
	}
	return term
}

// streamOf returns a stream as it is now.
func streamOf(t *testing.T, nc *nats.Conn, name string) jetstream.Stream {
	t.Helper()
	s, err := must(jetstream.New(nc)).Stream(within(t, patience), name)
	if err != nil {
		t.Fatal(err)
	}
	return s
}
func write(t *testing.T, path string, text []byte) {
	t.Helper()
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}
