package main

import (
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/doctor"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A hub and a leaf node both have JetStream, and a member runs at the hub. Without a domain, doctor at the leaf would
// use another bucket, so it reports the domain setting.
func TestDoctorAtALeafWithItsOwnJetStream(t *testing.T) {
	natstest.Slow(t)
	hubOpts := &server.Options{
		JetStream: true, JetStreamDomain: "hub", ServerName: "hub",
		LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT},
	}
	hub := "nats://" + natsServer(t, hubOpts)
	remote := &url.URL{Scheme: "nats-leaf", Host: fmt.Sprintf("127.0.0.1:%d", hubOpts.LeafNode.Port)}
	leaf := "nats://" + natsServer(t, &server.Options{
		JetStream: true, JetStreamDomain: "edge", ServerName: "edge",
		LeafNode: server.LeafNodeOpts{Remotes: []*server.RemoteLeafOpts{{URLs: []*url.URL{remote}}}},
	})
	joinShop(t, hub, "web-1")
	nc := natstest.Dial(t, leaf)
	natstest.Eventually(t, "the leaf to learn of web-1", func() bool {
		_, err := nc.Request("fab.shop.production.x._.probe.bucket", nil, 100*time.Millisecond)
		return !errors.Is(err, nats.ErrNoResponders)
	})

	finds(t, doctor.Critical, "domain", "web-1", "jetstream_domain", "-s", leaf)
}
