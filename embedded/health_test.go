package embedded_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func awaitHealthy(t *testing.T, srv *embedded.Server) {
	t.Helper()
	retry(t, "Health of "+srv.Name(), time.Second, func(context.Context) error { return srv.Health() })
}

func awaitUnhealthy(t *testing.T, srv *embedded.Server, reason string) {
	t.Helper()
	retry(t, "Health of "+srv.Name(), time.Second, func(context.Context) error {
		if got := fmt.Sprint(srv.Health()); !strings.Contains(got, reason) {
			return fmt.Errorf("got %s, want %q", got, reason)
		}
		return nil
	})
}

func TestNoHealthCheckMakesALoneMemberReady(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfg := memberConfigs(t)[0]
	cfg.NoHealthCheck = true
	srv := start(t, cfg)
	if health, ready := srv.Health(), srv.Ready(); health == nil || ready != nil {
		t.Errorf("Health = %v and Ready = %v, want only Health to fail", health, ready)
	}
}

func TestDuplicateNameIsUnhealthy(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	awaitHealthy(t, srvs[0])
	shutdown(t, srvs[2])

	cfgs[2].Name = cfgs[0].Name
	cfgs[2].StoreDir = t.TempDir()
	duplicate := start(t, cfgs[2])
	awaitUnhealthy(t, duplicate, "duplicate name")
	awaitUnhealthy(t, srvs[0], "duplicate name")
	if err := srvs[0].Ready(); err != nil {
		t.Errorf("Ready of a server that has been healthy = %v, want nil", err)
	}

	time.Sleep(12 * time.Second) // longer than a single report of nats-server counts
	if duplicate.Ready() == nil {
		t.Error("the duplicate has become ready")
	}
}

// The other servers restart while one is dead, and so forget its name. It can still be removed, and
// a replacement under that name is not healthy.
func TestRemovedNameIsUnhealthy(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	for _, srv := range srvs {
		awaitHealthy(t, srv)
	}
	for _, srv := range srvs {
		shutdown(t, srv)
	}

	system := connect(t, startAll(t, cfgs[:2])[0], nats.UserInfo("system", ""))
	for name, want := range map[string]bool{"n2": true, "n3": false} {
		if got, err := embedded.PeerRunning(testContext(t), system, name); got != want || err != nil {
			t.Errorf("PeerRunning(%s) = %t, %v, want %t", name, got, err, want)
		}
	}
	natstest.Check(t, embedded.RemovePeer(testContext(t), system, "n3"))

	cfgs[2].StoreDir = t.TempDir()
	replacement := start(t, cfgs[2])
	awaitUnhealthy(t, replacement, "voter")
	if replacement.Ready() == nil {
		t.Error("a server with a removed name has become ready")
	}
}

// A server with an empty store learns of its streams from the cluster. The moment in which it has
// received that list, but has not created them, is very short. So the test hardly pauses between
// its calls of Health, and replaces several stores.
func TestEmptyStoreIsHealthyOnlyWithItsData(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	const value = "a value that every replica must have"
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	put(t, createReplicatedBucket(t, dial(t, urls(srvs))), value)

	for round := range 2 * len(srvs) {
		n := round % len(srvs)
		shutdown(t, srvs[n])
		cfgs[n].StoreDir = t.TempDir()
		srvs[n] = start(t, cfgs[n])

		deadline := time.Now().Add(formationTimeout)
		for err := srvs[n].Health(); err != nil; err = srvs[n].Health() {
			if time.Now().After(deadline) {
				t.Fatalf("Health of %s: %v", cfgs[n].Name, err)
			}
			time.Sleep(50 * time.Microsecond)
		}
		if !storeContains(t, cfgs[n].StoreDir, value) {
			t.Fatalf("replacement %d: %s is healthy without its data", round+1, cfgs[n].Name)
		}
	}
}

// storeContains reports whether one of the streams in a store contains text.
func storeContains(t *testing.T, dir, text string) bool {
	t.Helper()
	blocks := natstest.Must(filepath.Glob(filepath.Join(dir, "jetstream/*/streams/*/msgs/*.blk")))(t)
	return slices.ContainsFunc(blocks, func(path string) bool {
		return bytes.Contains(natstest.Must(os.ReadFile(path))(t), []byte(text))
	})
}
