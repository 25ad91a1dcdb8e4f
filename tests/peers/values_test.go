//go:build linux

package peers

import (
	"context"
	"errors"
	"log/slog"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/values"
)

// watchedKey is the key that the watchers of the benchmarks follow.
const watchedKey = "watched"

// A valueClient has a connection of its own, and its system's defaults.
type valueClient interface {
	put(ctx context.Context, key, value string) error
	// watch calls seen with each value of watchedKey, starting with the current one, until ctx ends.
	watch(ctx context.Context, seen func(value string))
	// leadingServer returns the index in urls of the server that orders the writes.
	leadingServer(ctx context.Context, urls []string) (int, error)
}

// A valueSystem is one side of a comparison, with servers of its own.
type valueSystem struct {
	name    string
	servers []*process
	urls    []string
	dial    func(b *testing.B, urls []string, writes bool) valueClient
}

// valueSystemNames are package values, the KV of nats.go, and etcd.
var valueSystemNames = []string{"fabric", "natskv", "etcd"}

// startValueSystem starts one server or three, which sync every write. It returns nil if there is
// no etcd.
func startValueSystem(b *testing.B, name string, servers int) *valueSystem {
	s := &valueSystem{name: name, dial: dialFabricValues}
	switch name {
	case "natskv":
		s.dial = dialPlainValues
	case "etcd":
		path, err := exec.LookPath(*etcdPath)
		if err != nil {
			b.Logf("no etcd to compare with: %v", err)
			return nil
		}
		s.dial = dialEtcdValues
		s.servers, s.urls = startEtcd(b, path, servers, fabric.DefaultLease)
		return s
	}

	if servers == 1 {
		server := startRole(b, "nats-at", b.TempDir(), freeAddr(b))
		s.servers, s.urls = []*process{server}, []string{server.readyText}
	} else {
		s.servers, s.urls = startNATSCluster(b, "embedded-member")
	}
	return s
}

// fixedServerRole runs an embedded server that can be restarted. The arguments are its store and
// its address.
func fixedServerRole(ctx context.Context, args []string) (url string, err error) {
	srv, err := embedded.Start(ctx, embedded.Config{StoreDir: args[0], Addr: args[1]})
	if err != nil {
		return "", err
	}
	return srv.ClientURL(), nil
}

type fabricValues struct {
	node *fabric.Node
	set  *values.Set
}

func dialFabricValues(b *testing.B, urls []string, writes bool) valueClient {
	node := natstest.Must(fabric.Join(natstest.Within(b, waitTimeout), fabric.Config{
		Cluster: "peers", URL: strings.Join(urls, ","), Replicas: len(urls), Passive: !writes, Logger: slog.New(slog.DiscardHandler),
	}))(b)
	b.Cleanup(func() { node.Leave(natstest.Within(b, writeTimeout)) })
	return fabricValues{node: node, set: natstest.Must(values.New(node, values.Config{Name: "bench"}))(b)}
}

func (c fabricValues) put(ctx context.Context, key, value string) error {
	_, err := c.set.Put(ctx, key, []byte(value))
	return err
}

func (c fabricValues) watch(ctx context.Context, seen func(string)) {
	for view := range c.set.Watch(ctx, watchedKey) {
		if e, ok := view.Get(watchedKey); ok {
			seen(string(e.Value))
		}
	}
}

func (c fabricValues) leadingServer(ctx context.Context, _ []string) (int, error) {
	info, _, err := inside.Host(c.node).Session.Bucket().Inspect(ctx)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(info.Cluster.Leader)
}

type plainValues struct {
	js     jetstream.JetStream
	bucket jetstream.KeyValue
}

func dialPlainValues(b *testing.B, urls []string, writes bool) valueClient {
	nc := natstest.Must(nats.Connect(strings.Join(urls, ",")))(b)
	b.Cleanup(nc.Close)
	js, ctx := natstest.Must(jetstream.New(nc))(b), natstest.Within(b, waitTimeout)
	if writes {
		return plainValues{js: js, bucket: natstest.Must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "bench", Replicas: len(urls)}))(b)}
	}
	return plainValues{js: js, bucket: natstest.Must(js.KeyValue(ctx, "bench"))(b)}
}

func (c plainValues) put(ctx context.Context, key, value string) error {
	_, err := c.bucket.PutString(ctx, key, value)
	return err
}

func (c plainValues) watch(ctx context.Context, seen func(string)) {
	for ctx.Err() == nil { // creating many watchers at once can time out
		w, err := c.bucket.Watch(ctx, watchedKey)
		if errors.Is(err, nats.ErrConnectionClosed) {
			return
		}
		if err != nil {
			continue
		}
		for e := range w.Updates() {
			if e != nil {
				seen(string(e.Value()))
			}
		}
	}
}

func (c plainValues) leadingServer(ctx context.Context, _ []string) (int, error) {
	stream, err := c.js.Stream(ctx, "KV_bench")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(stream.CachedInfo().Cluster.Leader)
}

type etcdValues struct{ client *clientv3.Client }

func dialEtcdValues(b *testing.B, urls []string, _ bool) valueClient {
	client := natstest.Must(dialEtcd(context.Background(), strings.Join(urls, ",")))(b)
	b.Cleanup(func() { client.Close() })
	return etcdValues{client}
}

func (c etcdValues) put(ctx context.Context, key, value string) error {
	_, err := c.client.Put(ctx, key, value)
	return err
}

func (c etcdValues) watch(ctx context.Context, seen func(string)) {
	for reply := range c.client.Watch(ctx, watchedKey, clientv3.WithRev(1)) {
		for _, event := range reply.Events {
			seen(string(event.Kv.Value))
		}
	}
}

func (c etcdValues) leadingServer(ctx context.Context, urls []string) (int, error) {
	return (&etcdCandidate{client: c.client}).leadingServer(ctx, urls)
}
