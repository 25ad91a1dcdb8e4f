package kv_test

import (
	"fmt"
	"net/url"
	"slices"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startHubAndLeaf starts two servers with the smallest max_payload. The hub has the JetStream domain hub.
func startHubAndLeaf(t *testing.T, tuneLeaf func(*server.Options)) (hub, leaf *natstest.Server) {
	port := natstest.Must(natstest.FreePort())(t)
	hub = natstest.Start(t, func(o *server.Options) {
		o.ServerName, o.JetStreamDomain, o.MaxPayload = "hub", "hub", 16<<10
		o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: port}
	})
	leaf = natstest.Start(t, tuneLeaf, func(o *server.Options) {
		o.ServerName, o.JetStream, o.MaxPayload = "leaf", false, 16<<10
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats-leaf", Host: fmt.Sprint("127.0.0.1:", port)}}}}
	})
	return hub, leaf
}

// A leaf node drops its link to the hub when a reply exceeds max_payload, as the list of these keys would.
func TestLongKeyListBehindALeafNode(t *testing.T) {
	natstest.Long(t)
	hub, leaf := startHubAndLeaf(t, func(*server.Options) {})
	near, far := newHandle(t, hub.Connect()), newHandle(t, leaf.Connect(), func(c *kv.Config) { c.Domain = "hub" })
	open(t, near)
	open(t, far)

	var want []string
	revs := map[string]uint64{}
	check := func(step string) {
		t.Helper()
		got, err := far.Keys(t.Context(), "c.e.*")
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("%s: Keys = %d keys, %v, want %d", step, len(got), err, len(want))
		}
	}
	for _, total := range []int{10, 400, 410} {
		for len(want) < total {
			key := fmt.Sprintf("c.e.%060d", len(want))
			want, revs[key] = append(want, key), put(t, near, key, "x", 0)
		}
		put(t, near, fmt.Sprint("c.p.other", total), "x", 0)
		revs[want[0]] = put(t, near, want[0], "again", revs[want[0]])
		check(fmt.Sprint(total, " keys"))
	}
	deleteBucket(t, hub.Connect())
	near = newHandle(t, hub.Connect())
	open(t, near)
	want = want[:300]
	for _, key := range want {
		put(t, near, key, "x", 0)
	}
	check("a new bucket")
}
