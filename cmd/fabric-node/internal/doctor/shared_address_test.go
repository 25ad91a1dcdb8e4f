package doctor

import (
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A roundRobinDialer connects to its servers in turn, as a load balancer does.
type roundRobinDialer struct {
	urls  []string
	dials atomic.Int32
}

func (r *roundRobinDialer) Dial(network, _ string) (net.Conn, error) {
	next := int(r.dials.Add(1)-1) % len(r.urls)
	return net.Dial(network, hostOf(r.urls[next]))
}

// examineBehind runs all checks through one address that leads to these servers.
func examineBehind(t *testing.T, urls ...string) findings {
	opts := cli.Options{Cluster: "c", Env: "test", Server: urls[0], TTL: fabric.DefaultLease, Timeout: 10 * time.Second}
	d := &doctor{
		Role: fabric.RoleObserver,
		App:  &cli.App{Opts: opts, Log: slog.New(slog.DiscardHandler)},
		ep:   cli.Endpoint{URL: urls[0]}.With(nats.SetCustomDialer(&roundRobinDialer{urls: urls}), nats.IgnoreDiscoveredServers()),
	}
	d.runChecks(t.Context())
	if !d.Found.has("jetstream", healthy, "") {
		t.Fatalf("the checks ended early: %v", d.Found)
	}
	return d.Found
}

// has reports whether a finding of check has this severity, and text in its message or its fix.
func (f findings) has(check string, s Severity, text string) bool {
	return slices.ContainsFunc(f, func(one Finding) bool {
		return one.Check == check && one.Severity == s && strings.Contains(one.Message+one.Fix, text)
	})
}

// joinExamined joins the fabric that examineBehind checks.
func joinExamined(t *testing.T, cfg fabric.Config) {
	cfg.Cluster = "c"
	cfg.Env = "test"
	node := natstest.Must(fabric.Join(natstest.Within(t, time.Minute), cfg))(t)
	t.Cleanup(func() { _ = node.Leave(natstest.Within(t, time.Second)) })
}

// Both users share an account, but "narrow" may not ask the servers to describe themselves.
const narrowUserConfig = `
no_auth_user: wide
accounts { A { jetstream: enabled, users: [
	{user: wide, password: p}
	{user: narrow, password: p, permissions: {publish: {deny: ["$SYS.>"]}}}
] } }`

func TestClusterBehindOneAddress(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	c := natstest.StartSetup(t, 3, natstest.Setup{Config: narrowUserConfig})
	joinExamined(t, fabric.Config{URL: c.URL(), Replicas: 1})

	for name, urls := range map[string][]string{
		"one of the servers":            c.URLs()[:1],
		"all servers, as a narrow user": append([]string{"nats://narrow:p@" + c.Addr(0)}, c.URLs()[1:]...),
	} {
		if got := examineBehind(t, urls...); !got.has("replicas", Warning, "only one replica") || got.worst() != Warning {
			t.Errorf("the address leads to %s: found %v, want a warning about one replica", name, got)
		}
	}
	if got := examineBehind(t, c.URLs()[0], natstest.Start(t).URL()); !got.has("routes", Critical, "do not share JetStream") {
		t.Errorf("found %v, want the server outside the cluster", got)
	}
}

func TestSeparateServersBehindOneAddress(t *testing.T) {
	a, b := natstest.Start(t), natstest.Start(t)
	urls := []string{a.URL(), b.URL()}
	if got := examineBehind(t, urls...); !got.has("routes", Critical, "do not share JetStream") {
		t.Errorf("found %v, want two separate servers", got)
	}

	b.Stop()
	if got := examineBehind(t, urls...); !got.has("routes", Warning, "only some connections") {
		t.Errorf("found %v, want a server that is down", got)
	}
}

// Leaf nodes form no cluster, but have no buckets of their own either.
func TestLeafNodesBehindOneAddress(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	port := natstest.Must(natstest.FreePort())(t)
	shareJetStream := func(o *server.Options) { o.JsAccDefaultDomain = map[string]string{"$G": ""} }
	hub := natstest.Start(t, shareJetStream, func(o *server.Options) { o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: port} })
	joinExamined(t, fabric.Config{URL: hub.URL()})

	var urls []string
	for i := range 3 {
		leaf := natstest.Start(t, shareJetStream)
		leaf.Stop() // only a restart can turn its JetStream off
		leaf.Tune(func(o *server.Options) {
			o.ServerName = fmt.Sprint("leaf", i)
			o.JetStream = false
			o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: server.RoutesFromStr(fmt.Sprint("nats://127.0.0.1:", port))}}
		})
		leaf.Start()
		urls = append(urls, leaf.URL())

		js := natstest.JetStream(t, natstest.Dial(t, urls[i]))
		natstest.Eventually(t, "the hub's JetStream", func() bool {
			_, err := js.AccountInfo(t.Context())
			return err == nil
		})
	}
	if got := examineBehind(t, urls...); got.has("routes", Critical, "") || got.has("replicas", Warning, "") {
		t.Errorf("found %v, want nothing about routes or replicas", got)
	}
}
