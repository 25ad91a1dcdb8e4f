package embedded_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// formationTimeout limits the waits that include a leader election among the servers.
const formationTimeout = 60 * time.Second

// memberConfigs are those of three members, each with a store of its own.
func memberConfigs(t *testing.T) []embedded.Config {
	t.Helper()
	natstest.NeedsCluster(t)
	dir := t.TempDir()
	routes, clients := freeAddrs(t, 3), freeAddrs(t, 3)
	var cfgs []embedded.Config
	for i := range 3 {
		name := "n" + strconv.Itoa(i+1)
		cfgs = append(cfgs, embedded.Config{
			Name: name, Addr: clients[i], Listen: routes[i], Routes: routes,
			StoreDir: filepath.Join(dir, name), Credentials: filepath.Join(dir, "credentials.json"),
		})
	}
	return cfgs
}

func startAll(t *testing.T, cfgs []embedded.Config) []*embedded.Server {
	t.Helper()
	srvs := make([]*embedded.Server, len(cfgs))
	for i, cfg := range cfgs {
		srvs[i] = start(t, cfg)
	}
	for _, s := range srvs {
		awaitCluster(t, s)
	}
	return srvs
}

func awaitCluster(t *testing.T, s *embedded.Server) {
	t.Helper()
	natstest.Check(t, s.AwaitCluster(natstest.Within(t, formationTimeout)))
}

// urls are the addresses of all servers, for a client that survives any of them.
func urls(srvs []*embedded.Server) string {
	var all []string
	for _, s := range srvs {
		all = append(all, s.ClientURL())
	}
	return strings.Join(all, ",")
}

func dial(t *testing.T, url string) *nats.Conn {
	t.Helper()
	return natstest.Dial(t, url, nats.MaxReconnects(-1), nats.ReconnectWait(10*time.Millisecond))
}

// retry calls f until it succeeds, and gives each call so long. Servers that elect a leader do not answer.
func retry(t *testing.T, what string, each time.Duration, f func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(formationTimeout); ; time.Sleep(20 * time.Millisecond) {
		err := f(natstest.Within(t, each))
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", what, err)
		}
	}
}

// nextMessage reads from a consumer of a cluster. Its leader may have replied about it before the
// other servers know of its subscriptions, and a request then has no responder.
func nextMessage(t *testing.T, c jetstream.Consumer) (m jetstream.Msg) {
	t.Helper()
	retry(t, "read from the consumer", 10*time.Second, func(ctx context.Context) (err error) {
		m, err = c.Next(jetstream.FetchContext(ctx))
		return err
	})
	return m
}

// createReplicatedBucket creates a bucket with three replicas.
func createReplicatedBucket(t *testing.T, nc *nats.Conn) (kv jetstream.KeyValue) {
	t.Helper()
	retry(t, "make the bucket", 5*time.Second, func(ctx context.Context) (err error) {
		kv, err = natstest.JetStream(t, nc).CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B", Replicas: 3})
		return err
	})
	return kv
}

func put(t *testing.T, kv jetstream.KeyValue, value string) {
	t.Helper()
	retry(t, "put "+value, time.Second, func(ctx context.Context) error {
		_, err := kv.Put(ctx, "k", []byte(value))
		return err
	})
}

// TestGracefulStop: a member that stops hands over what it leads. No write waits long, and the client finds
// another server by itself.
func TestGracefulStop(t *testing.T) {
	natstest.Slow(t)
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	nc := dial(t, urls(srvs))
	kv := createReplicatedBucket(t, nc)
	js := natstest.JetStream(t, nc)
	put(t, kv, "first")

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex // guards the fields below
		last    = time.Now()
		longest time.Duration
		written int
	)
	wg.Go(func() {
		for ctx.Err() == nil {
			// Not kv.Put, which waits for 250 ms when it finds nobody.
			answer, err := nc.Request("$KV.B.k", []byte("x"), 40*time.Millisecond)
			if err == nil && !bytes.Contains(answer.Data, []byte(`"error"`)) {
				mu.Lock()
				written++
				longest = max(longest, time.Since(last))
				last = time.Now()
				mu.Unlock()
			}
		}
	})
	pause := func() time.Duration { // the longest since it was asked last, with the one that goes on
		mu.Lock()
		defer mu.Unlock()
		p := max(longest, time.Since(last))
		longest, last = 0, time.Now()
		return p
	}
	<-time.After(time.Second) // how long writes pause on this machine anyway
	usual := pause()
	var pauses []time.Duration
	for range 3 {
		s := natstest.Stream(t, js, "KV_B")
		leads := slices.IndexFunc(cfgs, func(c embedded.Config) bool { return c.Name == s.CachedInfo().Cluster.Leader })
		if leads < 0 {
			t.Fatalf("leader is %q", s.CachedInfo().Cluster.Leader)
		}
		began := time.Now()
		natstest.Check(t, srvs[leads].Restart(testContext(t)))
		awaitCluster(t, srvs[leads])
		awaitCurrent(t, js)
		pauses = append(pauses, pause())
		t.Logf("%s, which led, restarted in %v; the longest pause between two writes was %v",
			cfgs[leads].Name, time.Since(began).Round(time.Millisecond), pauses[len(pauses)-1].Round(time.Millisecond))
	}
	stop()
	wg.Wait()
	// Without a hand-over, the servers would elect a leader, which takes 4 s at least. A busy machine may
	// stretch one of the pauses. It may stretch all of them if writes pause for long there anyway.
	if limit := 200*time.Millisecond + 10*usual; slices.Min(pauses) > limit && !natstest.Race {
		t.Errorf("writes paused for %v at least, want at most %v: they do for %v anyway", slices.Min(pauses), limit, usual)
	}
	if limit, median := 3500*time.Millisecond, slices.Sorted(slices.Values(pauses))[1]; median > limit {
		t.Errorf("writes paused for %v, want at most %v but once", pauses, limit)
	}
	if written < 100 {
		t.Errorf("%d writes, want at least 100", written)
	}
}

// awaitCurrent waits until every replica of the bucket has what the leader has.
func awaitCurrent(t *testing.T, js jetstream.JetStream) {
	t.Helper()
	retry(t, "the replicas", 2*time.Second, func(ctx context.Context) error {
		s, err := js.Stream(ctx, "KV_B")
		if err != nil {
			return err
		}
		if c := s.CachedInfo().Cluster; c.Leader == "" || len(c.Replicas) != 2 || !c.Replicas[0].Current || !c.Replicas[1].Current {
			return errors.New("they are not current")
		}
		return nil
	})
}

// TestRestartInsideTheProcess: clients inside and outside the process reconnect by themselves, to the same
// address.
func TestRestartInsideTheProcess(t *testing.T) {
	srv := start(t, embedded.Config{StoreDir: t.TempDir()})
	inside := connect(t, srv, nats.MaxReconnects(-1), nats.ReconnectWait(5*time.Millisecond))
	outside := dial(t, srv.ClientURL())
	natstest.Must(bucket(t, inside).Put(t.Context(), "k", []byte("v")))(t)
	url := srv.ClientURL()
	natstest.Check(t, srv.Restart(testContext(t)))
	if srv.ClientURL() != url {
		t.Errorf("ClientURL() = %q after Restart, was %q", srv.ClientURL(), url)
	}
	for what, nc := range map[string]*nats.Conn{"inside": inside, "outside": outside} {
		retry(t, what, time.Second, func(ctx context.Context) error {
			kv, err := natstest.JetStream(t, nc).KeyValue(ctx, "B")
			if err != nil {
				return err
			}
			e, err := kv.Get(ctx, "k")
			if err == nil && string(e.Value()) != "v" {
				t.Errorf("%s: Get(k) = %q, want v", what, e.Value())
			}
			return err
		})
	}
}

// TestRestartWhileItsAddressIsHeld: another process has the server's address for a moment. That happens
// when this process starts another one.
func TestRestartWhileItsAddressIsHeld(t *testing.T) {
	t.Parallel()
	srv := start(t, embedded.Config{})
	addr := srv.Addr()
	restarted := make(chan error, 1)
	for held := false; !held; {
		go func() { restarted <- srv.Restart(testContext(t)) }()
		for over := false; !over; {
			select {
			case err := <-restarted: // it was too fast for us: once more
				if err != nil {
					t.Fatalf("Restart: %v", err)
				}
				over = true
			default:
			}
			if l, err := net.Listen("tcp", addr); err == nil {
				time.Sleep(300 * time.Millisecond)
				l.Close()
				held, over = true, true
			}
		}
	}
	if err := <-restarted; err != nil {
		t.Errorf("Restart: %v", err)
	}
	connect(t, srv)
}

// TestStoreOfAnotherKind: a member would delete the streams of a standalone server.
// They survive the refusal.
func TestStoreOfAnotherKind(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "a[b]", "c[")
	alone := embedded.Config{StoreDir: dir}
	srv := start(t, alone)
	natstest.Must(bucket(t, connect(t, srv)).Put(t.Context(), "k", []byte("v")))(t)
	shutdown(t, srv)
	cfgs := memberConfigs(t)
	member := cfgs[0]
	member.StoreDir = dir
	if text := startError(t, "a member on the store of a standalone server", member, embedded.ErrStoreMode); !strings.Contains(text, "server migrate") {
		t.Errorf("the error names no way out: %s", text)
	}
	hasValue(t, connect(t, start(t, alone)), "after the refusal")

	srvs := startAll(t, cfgs)
	put(t, createReplicatedBucket(t, dial(t, urls(srvs))), "v")
	shutdown(t, srvs[0])
	startError(t, "a standalone server on a member's store", embedded.Config{StoreDir: cfgs[0].StoreDir}, embedded.ErrStoreMode)
}

// TestStoreOfAMemberWithoutStreams: a standalone server may not use the store of a member, because the
// cluster would delete the streams that it makes there.
func TestStoreOfAMemberWithoutStreams(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	for _, srv := range startAll(t, cfgs) {
		shutdown(t, srv)
	}
	startError(t, "a standalone server on a member's store", embedded.Config{StoreDir: cfgs[0].StoreDir}, embedded.ErrStoreMode)
	startAll(t, cfgs)
}

// TestRemovePeer removes a server that has been shut down permanently from a cluster of three.
func TestRemovePeer(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	srvs := startAll(t, cfgs)
	kv := createReplicatedBucket(t, dial(t, urls(srvs)))
	put(t, kv, "before")
	if _, err := embedded.SystemUser(filepath.Join(t.TempDir(), "none")); !errors.Is(err, embedded.ErrConfig) {
		t.Errorf("no credentials: %v, want ErrConfig", err)
	}
	system := natstest.Must(embedded.SystemUser(cfgs[0].Credentials))(t)
	outside := natstest.Dial(t, srvs[1].Addr(), system)
	if err := embedded.RemovePeer(testContext(t), outside, "nobody"); err == nil {
		t.Error("removed a member that there never was")
	}
	short := natstest.Within(t, 3*time.Second) // nobody answers a client
	if err := embedded.RemovePeer(short, dial(t, srvs[0].ClientURL()), cfgs[2].Name); err == nil {
		t.Error("a client removed a member")
	}
	up := func(gone bool) {
		t.Helper()
		for _, s := range srvs[:2] {
			for i, cfg := range cfgs {
				want := i < 2 || !gone
				natstest.Eventually(t, fmt.Sprintf("the news that %s is up: %t", cfg.Name, want), func() bool {
					return s == srvs[i] || embedded.IsUp(s, cfg.Name) == want
				})
			}
		}
	}
	up(false)
	shutdown(t, srvs[2])
	inside := connect(t, srvs[0], nats.UserInfo("system", ""))
	natstest.Check(t, embedded.RemovePeer(testContext(t), inside, cfgs[2].Name))
	up(true)
	put(t, kv, "after")
}

// TestLeaf: a leaf node passes on what its clients say, JetStream included, and
// finds its hub again.
func TestLeaf(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	dir := t.TempDir()
	addrs := freeAddrs(t, 1)
	creds := filepath.Join(dir, "credentials.json")
	hub := start(t, embedded.Config{StoreDir: filepath.Join(dir, "hub"), Leafs: addrs[0], Credentials: creds})
	leaf := start(t, embedded.Config{Hub: addrs, Credentials: creds})
	awaitCluster(t, leaf)
	if hub.Domain() != "" || leaf.Domain() != "hub" {
		t.Errorf("domains %q and %q, want none and hub", hub.Domain(), leaf.Domain())
	}
	js := natstest.Must(jetstream.NewWithDomain(connect(t, leaf), leaf.Domain()))(t)
	kv := natstest.Must(js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "B"}))(t)
	put(t, kv, "v")
	hasValue(t, connect(t, hub), "at the hub")
	natstest.Check(t, hub.Restart(testContext(t)))
	put(t, kv, "w")

	other := start(t, embedded.Config{Hub: addrs, Domain: "x"}) // with credentials of its own
	letIn := func(text string) bool { return strings.Contains(text, "accept this leaf node") }
	if err := notFormed(t, other, time.Second, letIn); err != nil {
		t.Errorf("a leaf node with other credentials: %v, want ErrNotFormed", err)
	}
}

func TestBadClusterConfig(t *testing.T) {
	three := []string{"127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"}
	for name, cfg := range map[string]embedded.Config{
		"two members":            {Name: "a", Listen: three[0], Routes: three[:2]},
		"four members":           {Name: "a", Listen: three[0], Routes: append(slices.Clone(three), "127.0.0.1:7004")},
		"no client listener":     {Name: "a", Addr: embedded.None, Listen: three[0], Routes: three},
		"a list in one route":    {Routes: []string{strings.Join(three, ",")}},
		"a list with spaces":     {Routes: []string{strings.Join(three, " ")}},
		"a list with semicolons": {Routes: []string{strings.Join(three, ";")}},
		"a quoted route":         {Name: "a", Listen: three[0], Routes: []string{`"` + three[0], three[1], three[2]}},
		"no listen":              {Name: "a", Routes: three},
		"listen alone":           {Name: "a", Listen: three[0]},
		"a random port":          {Name: "a", Listen: "127.0.0.1:0", Routes: three},
		"a route twice":          {Name: "a", Listen: three[0], Routes: []string{three[0], three[1], three[1]}},
		"a route without port":   {Name: "a", Listen: three[0], Routes: []string{three[0], three[1], "127.0.0.1"}},
		"member and leaf":        {Name: "a", Listen: three[0], Routes: three, Hub: three},
		"leaf of a leaf":         {Hub: three, Leafs: three[0]},
		"a hub without port":     {Hub: []string{"h"}},
	} {
		startError(t, name, cfg, embedded.ErrConfig)
	}
	for _, addr := range []string{"0.0.0.0:7001", "192.0.2.1:7001"} {
		if text := startError(t, addr, embedded.Config{Name: "a", Listen: addr, Routes: three}, embedded.ErrUnprotected); !strings.Contains(text, "cluster") {
			t.Errorf("the error for %s without TLS does not name the cluster: %s", addr, text)
		}
	}
}
