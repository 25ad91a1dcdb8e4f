package nodetest

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Config returns the configuration of a member of the fabric "t" at url.
func Config(url string, pid fabric.PID, tune ...func(*fabric.Config)) fabric.Config {
	cfg := fabric.Config{Cluster: "t", PID: pid, URL: url, Logger: slog.New(slog.DiscardHandler)}
	for _, f := range tune {
		f(&cfg)
	}
	return cfg
}

// WithLease sets a node's lease.
func WithLease(d time.Duration) func(*fabric.Config) { return func(c *fabric.Config) { c.Lease = d } }

// Join joins the fabric "t" at url. The node leaves at the end of the test.
func Join(t testing.TB, url string, pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	n, err := fabric.Join(natstest.Within(t, WaitTimeout), Config(url, pid, tune...))
	if err != nil {
		t.Fatalf("join as %s: %v", pid, err)
	}
	t.Cleanup(func() { Leave(t, n) })
	return n
}

// Leave ends a node, also at the end of a test that has failed.
func Leave(t testing.TB, nodes ...*fabric.Node) {
	t.Helper()
	ctx := natstest.Within(t, WaitTimeout)
	var wg sync.WaitGroup
	for _, n := range nodes {
		if n == nil { // it has not joined
			continue
		}
		wg.Go(func() {
			if err := n.Leave(ctx); err != nil && n.Context().Err() == nil {
				t.Errorf("%s leaves: %v", n.PID(), err)
			}
		})
	}
	wg.Wait()
}

// JoinMany joins so many nodes at once, named 0, 1, 2...
func JoinMany(t testing.TB, url string, count int, tune ...func(*fabric.Config)) []*fabric.Node {
	t.Helper()
	ctx := natstest.Within(t, WaitTimeout+time.Duration(count)*100*time.Millisecond) // ten seconds of CPU for a thousand
	nodes := make([]*fabric.Node, count)
	err := RunConcurrently(count, func(i int) (err error) {
		nodes[i], err = fabric.Join(ctx, Config(url, NumberedPID(i), tune...))
		return err
	})
	t.Cleanup(func() { Leave(t, nodes...) })
	natstest.Check(t, err)
	return nodes
}

// AwaitView returns the first view of n that ok accepts.
func AwaitView(t testing.TB, n *fabric.Node, ok func(fabric.View) bool) fabric.View {
	t.Helper()
	v, err := WaitForView(natstest.Within(t, WaitTimeout), n, ok)
	if err != nil {
		t.Fatalf("view of %s has %d members at epoch %d: %v", n.PID(), len(v.Members), v.Epoch, err)
	}
	return v
}

// WaitForView is like [AwaitView], but returns an error instead of failing a test.
func WaitForView(ctx context.Context, n *fabric.Node, ok func(fabric.View) bool) (fabric.View, error) {
	for _, err := range n.Changes(ctx) {
		if v := n.View(); err != nil || ok(v) {
			return v, err
		}
	}
	return n.View(), nil
}

// HasMembers returns a predicate that accepts a view with count members.
func HasMembers(count int) func(fabric.View) bool {
	return func(v fabric.View) bool { return len(v.Members) == count }
}

// NumberedPID returns the PID that [JoinMany] gives to its node i.
func NumberedPID(i int) fabric.PID { return fabric.PID(strconv.Itoa(i)) }

// WithLink makes a node connect through link, which is required in fake time.
func WithLink(link *natstest.Link) func(*fabric.Config) {
	return func(c *fabric.Config) { c.NATS = append(natstest.FastOptions(), nats.InProcessServer(link)) }
}

// BillingElection returns the node's handle on the election "billing".
func BillingElection(n *fabric.Node) *election.Election {
	return must(election.New(n, election.Config{Name: "billing"}))
}

// Campaign returns when e leads.
func Campaign(t *testing.T, e *election.Election) *election.Term {
	t.Helper()
	return natstest.Must(e.Campaign(natstest.Within(t, 5*WaitTimeout)))(t)
}

// CountExpiredLeases counts the leases that a node loses.
func CountExpiredLeases(ctx context.Context, n *fabric.Node, lapses *atomic.Int64) {
	for e, err := range n.Events(ctx) {
		if err == nil && e.Kind == fabric.Lost {
			lapses.Add(1)
		}
	}
}

// TryJoin joins and leaves again, and returns the first error.
func TryJoin(ctx context.Context, cfg fabric.Config) error {
	n, err := fabric.Join(ctx, cfg)
	if err == nil {
		err = n.Leave(ctx)
	}
	return err
}

// UnexpiringLease outlasts a test, so that only evidence can remove a member.
const UnexpiringLease = 5 * time.Minute

// RecordChanges returns a function that lists the changes of n's view since this call.
func RecordChanges(t *testing.T, n *fabric.Node) (changes func() []string) {
	var mu sync.Mutex // guards seen
	var seen []string
	synced := make(chan struct{})

	var reader sync.WaitGroup
	t.Cleanup(reader.Wait)
	reader.Go(func() {
		for c, err := range n.Changes(t.Context()) {
			mu.Lock()
			switch {
			case err != nil:
			case c.Kind == fabric.Synced:
				seen = nil
				close(synced)
			default:
				seen = append(seen, fmt.Sprint(c.Member.PID, " ", c.Kind))
			}
			mu.Unlock()
		}
	})
	natstest.Await(t, "the first view", synced)

	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(seen)
	}
}
