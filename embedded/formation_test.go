package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// notFormed waits for a cluster that cannot form, and returns nil if the error says so and fits accepts its
// text. A member counts as unreachable if it does not answer within half a second. That is wrong if this process
// stood still, so there are three attempts.
func notFormed(t *testing.T, s *embedded.Server, wait time.Duration, fits func(text string) bool) (err error) {
	t.Helper()
	for range 3 {
		err = s.AwaitCluster(natstest.Within(t, wait))
		switch {
		case err == nil:
			return errors.New("it formed")
		case !errors.Is(err, embedded.ErrNotFormed) || !errors.Is(err, context.DeadlineExceeded):
			return fmt.Errorf("another error: %w", err)
		case fits(err.Error()):
			return nil
		}
	}
	return err
}

// TestFormation: two of three wait and say for whom; the third completes them, and
// after that two are enough.
func TestFormation(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := []*embedded.Server{start(t, cfgs[0]), start(t, cfgs[1])}
	err := notFormed(t, srvs[0], 2*time.Second, func(text string) bool {
		return strings.Contains(text, "members at "+cfgs[2].Listen) && !strings.Contains(text, cfgs[1].Listen)
	})
	if err != nil {
		t.Errorf("two of three: %v, want ErrNotFormed that names %s alone", err, cfgs[2].Listen)
	}
	srvs = append(srvs, start(t, cfgs[2]))
	for _, s := range srvs {
		awaitCluster(t, s)
	}
	kv := createReplicatedBucket(t, dial(t, urls(srvs)))
	put(t, kv, "three")
	shutdown(t, srvs[2])
	put(t, kv, "two")
}

// A leaf node is connected before it has received the hub's subscriptions. Long subjects on a slow
// network make that gap wide. Thousands of subscriptions would too, but a busy machine can need
// longer for them than AwaitCluster waits. For the same reason, the test is not parallel.
func TestAwaitClusterWaitsForHubsJetStream(t *testing.T) {
	dir := t.TempDir()
	addr, creds := freeAddrs(t, 1)[0], filepath.Join(dir, "credentials.json")
	busy := connect(t, start(t, embedded.Config{StoreDir: filepath.Join(dir, "hub"), Leafs: addr, Credentials: creds}))
	unused := make(chan *nats.Msg)
	for i := range 250 {
		natstest.Must(busy.ChanSubscribe(fmt.Sprint(i, ".", strings.Repeat("x", 1000)), unused))(t)
	}
	natstest.Flush(t, busy)
	proxy := natstest.NewProxy(t, addr, 1)
	proxy.Rate(500 << 10)
	leaf := start(t, embedded.Config{Hub: []string{proxy.Addr()}, Credentials: creds})
	js := natstest.Must(jetstream.NewWithDomain(connect(t, leaf), leaf.Domain()))(t)
	awaitCluster(t, leaf)
	if _, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "B"}); err != nil {
		t.Errorf("after AwaitCluster, the hub's JetStream is not reachable: %v", err)
	}
}

func TestAwaitClusterWaitsForTheVoters(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	metaDir := func(i int) string { return filepath.Join(cfgs[i].StoreDir, "jetstream", "$SYS", "_js_", "_meta_") }
	for i := range cfgs {
		if got := natstest.Must(embedded.ReadPeerList(metaDir(i)))(t); len(got) != len(cfgs) {
			t.Errorf("%s knows the voters %q, want all three", cfgs[i].Name, got)
		}
	}

	// The real gap between the election and the last voter is too short to meet, so this puts the
	// list back to what it was then: the cluster's size, and two voters.
	own, _ := embedded.PeerIDs(srvs[0])
	peer, _ := embedded.PeerIDs(srvs[1])
	path := filepath.Join(metaDir(0), "peers.idx")
	complete := natstest.Must(os.ReadFile(path))(t)
	natstest.Check(t, os.WriteFile(path, []byte("\x03\x00\x00\x00\x02\x00\x00\x00"+own+peer), 0o600))
	err := srvs[0].AwaitCluster(natstest.Within(t, 200*time.Millisecond))
	if !errors.Is(err, embedded.ErrNotFormed) || !strings.Contains(err.Error(), "voters") {
		t.Errorf("AwaitCluster with two voters = %v, want ErrNotFormed that names the voters", err)
	}

	natstest.Check(t, os.WriteFile(path, complete, 0o600))
	awaitCluster(t, srvs[0])
}
