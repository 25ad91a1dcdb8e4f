package tests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// waitTimeout limits every wait for something that normally takes well under a second.
const waitTimeout = time.Minute

// config returns the configuration of a member of the fabric "t" at url.
func config(url string, pid fabric.PID, tune ...func(*fabric.Config)) fabric.Config {
	cfg := fabric.Config{Cluster: "t", PID: pid, URL: url}
	for _, f := range tune {
		f(&cfg)
	}
	return cfg
}

func withLease(d time.Duration) func(*fabric.Config) { return func(c *fabric.Config) { c.Lease = d } }

// join joins the fabric "t" at url. The node leaves at the end of the test.
func join(t testing.TB, url string, pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	n, err := fabric.Join(natstest.Within(t, waitTimeout), config(url, pid, tune...))
	if err != nil {
		t.Fatalf("join as %s: %v", pid, err)
	}
	t.Cleanup(func() { leave(t, n) })
	return n
}

// leave ends a node, also at the end of a test that has failed.
func leave(t testing.TB, nodes ...*fabric.Node) {
	t.Helper()
	ctx := natstest.Within(t, waitTimeout)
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

// joinMany joins so many nodes at once, named 0, 1, 2...
func joinMany(t testing.TB, url string, count int, tune ...func(*fabric.Config)) []*fabric.Node {
	t.Helper()
	ctx := natstest.Within(t, waitTimeout+time.Duration(count)*100*time.Millisecond) // ten seconds of CPU for a thousand
	nodes := make([]*fabric.Node, count)
	err := runConcurrently(count, func(i int) (err error) {
		nodes[i], err = fabric.Join(ctx, config(url, numberedPID(i), tune...))
		return err
	})
	t.Cleanup(func() { leave(t, nodes...) })
	natstest.Check(t, err)
	return nodes
}

// awaitView returns the first view of n that ok accepts.
func awaitView(t testing.TB, n *fabric.Node, ok func(fabric.View) bool) fabric.View {
	t.Helper()
	v, err := waitForView(natstest.Within(t, waitTimeout), n, ok)
	if err != nil {
		t.Fatalf("view of %s has %d members at epoch %d: %v", n.PID(), len(v.Members), v.Epoch, err)
	}
	return v
}

func waitForView(ctx context.Context, n *fabric.Node, ok func(fabric.View) bool) (fabric.View, error) {
	for _, err := range n.Changes(ctx) {
		if v := n.View(); err != nil || ok(v) {
			return v, err
		}
	}
	return n.View(), nil
}

// hasMembers returns a predicate that accepts a view with count members.
func hasMembers(count int) func(fabric.View) bool {
	return func(v fabric.View) bool { return len(v.Members) == count }
}

func numberedPID(i int) fabric.PID { return fabric.PID(strconv.Itoa(i)) }

// until polls f until it returns nil. Use it instead of [natstest.Eventually] when a timeout should report
// f's last error.
func until(t testing.TB, f func() error) {
	t.Helper()
	for began, rest := time.Now(), 5*time.Millisecond; ; rest = min(2*rest, 100*time.Millisecond) {
		err := f()
		if err == nil {
			return
		}
		if time.Since(began) > waitTimeout {
			t.Fatalf("after %v: %v", waitTimeout, err)
		}
		time.Sleep(rest)
	}
}

// errorUnless returns nil if ok is true, and otherwise an error with this text.
func errorUnless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// runConcurrently calls f for 0 to n-1 concurrently, and returns the errors.
func runConcurrently(n int, f func(i int) error) error {
	var wg sync.WaitGroup
	errs := make([]error, n)
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// requestJSON sends a request, and decodes the JSON reply.
func requestJSON(t testing.TB, nc *nats.Conn, m *nats.Msg, answer any) {
	t.Helper()
	reply, err := nc.RequestMsg(m, waitTimeout)
	if err == nil {
		err = json.Unmarshal(reply.Data, answer)
	}
	if err != nil {
		t.Fatalf("%s: %v", m.Subject, err)
	}
}

// withLink makes a node connect through link, which is required in fake time.
func withLink(link *natstest.Link) func(*fabric.Config) {
	return func(c *fabric.Config) { c.NATS = append(natstest.FastOptions(), nats.InProcessServer(link)) }
}

// billingElection returns the node's handle on the election "billing".
func billingElection(n *fabric.Node) *election.Election {
	return must(election.New(n, election.Config{Name: "billing"}))
}

// campaign returns when e leads.
func campaign(t *testing.T, e *election.Election) *election.Term {
	t.Helper()
	return natstest.Must(e.Campaign(natstest.Within(t, 5*waitTimeout)))(t)
}

// write writes a file.
func write(t *testing.T, path string, text []byte) {
	t.Helper()
	natstest.Check(t, os.WriteFile(path, text, 0o600))
}

// makeStreams creates the streams ORDERS and BILLS with the given number of replicas.
func makeStreams(t testing.TB, js jetstream.JetStream, replicas int) {
	t.Helper()
	for name, subject := range map[string]string{"ORDERS": "orders.>", "BILLS": "bills.>"} {
		natstest.CreateStream(t, js, jetstream.StreamConfig{
			Name: name, Subjects: []string{subject}, Replicas: replicas, AllowAtomicPublish: true, AllowRollup: true,
		})
	}
}

// tempFile returns the path of a new file.
func tempFile(t *testing.T, name string, text []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	write(t, path, text)
	return path
}

// withServerConfig gives a server the settings of a configuration file.
func withServerConfig(t testing.TB, conf string) func(*server.Options) {
	return func(o *server.Options) {
		if err := o.ProcessConfigString(conf); err != nil {
			t.Fatalf("%v\n%s", err, conf)
		}
	}
}
